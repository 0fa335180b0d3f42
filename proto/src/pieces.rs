//! A map that is too large for one call or record travels in pieces. Each is a map with some of
//! the values at their own paths, and the pieces follow each other in the order of the keys.

use crate::path::escape;
use serde_json::{Map, Value};

/// A piece of this size holds up other calls only for some milliseconds. Apply uses it, so another
/// size needs a feature level.
pub const PIECE_BYTES: usize = 512 << 10;

/// The path of the last value in a piece of the map at `path`. The next piece begins after it.
pub fn last_path(path: &str, piece: &Value) -> String {
    match piece.as_object().and_then(|members| members.iter().next_back()) {
        None => path.to_owned(),
        Some((key, last)) if path.is_empty() => last_path(&escape(key), last),
        Some((key, last)) => last_path(&format!("{path}/{}", escape(key)), last),
    }
}

/// Adds a piece to the earlier ones.
pub fn join(whole: &mut Value, piece: Value) {
    match (whole, piece) {
        (Value::Object(whole), Value::Object(piece)) => {
            for (key, value) in piece {
                join(whole.entry(key).or_insert(Value::Null), value);
            }
        }
        (whole, piece) => *whole = piece,
    }
}

/// Cuts a map into pieces of about `bytes` of JSON. A map that fits one piece stays whole, because
/// its schema may require keys.
pub fn split(map: Map<String, Value>, bytes: usize) -> Vec<Map<String, Value>> {
    let (mut pieces, mut room) = (Vec::<Map<String, Value>>::new(), 0);
    for (key, value) in map {
        let size = key.len() + value.to_string().len();
        match (value, pieces.last_mut()) {
            (value, Some(last)) if size <= room => {
                last.insert(key, value);
                room -= size;
            }
            (Value::Object(inner), _) if size > bytes && !inner.is_empty() => {
                let wrapped = |it| Map::from_iter([(key.clone(), Value::Object(it))]);
                pieces.extend(split(inner, bytes).into_iter().map(wrapped));
                room = 0;
            }
            (value, _) => {
                pieces.push(Map::from_iter([(key, value)]));
                room = bytes.saturating_sub(size);
            }
        }
    }
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_pieces_of_a_map_join_to_that_map() {
        let map =
            json!({"a": {"b/c": 1, "d": {}, "e": {"f": [1], "g": null}}, "h": "text", "i": 2});
        for (bytes, count, first_end) in
            [(1, 6, "app/a/b~1c"), (20, 3, "app/a/d"), (99, 1, "app/i")]
        {
            let pieces = split(map.as_object().unwrap().clone(), bytes);
            let pieces = Vec::from_iter(pieces.into_iter().map(Value::Object));
            assert_eq!((pieces.len(), &*last_path("app", &pieces[0])), (count, first_end));
            let mut whole = Value::Null;
            pieces.into_iter().for_each(|piece| join(&mut whole, piece));
            assert_eq!(whole, map);
        }
    }
}
