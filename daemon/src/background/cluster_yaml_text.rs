//! The text of `cluster.yaml`, as fragments that its revisions share. So a change renders little,
//! and the text is in memory only once.

use ring::digest::{Context, SHA256};
use serde_json::Value;
use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;
use std::sync::Arc;
use tiebeam_core::State;
use tiebeam_core::config::tree::{Hash, MapKey, MapNode, TreeNode};
use tiebeam_proto::canonical::hex;
use tiebeam_proto::jobfile;

/// A larger map is rendered and cached key by key. Each publication visits every fragment, so a
/// service of ordinary size must be only one.
const FRAGMENT_BYTES_MAX: usize = 32 << 10;
const BUFFER_BYTES: usize = 64 << 10;
const CHECKSUM: &str = "# checksum: sha256:";

/// Caches the YAML of small subtrees, most of which are unchanged in the next revision.
#[derive(Default)]
pub struct Fragments {
    fragment: Option<((Hash, u64), Arc<str>)>,
    children: BTreeMap<MapKey, Fragments>,
}

impl Fragments {
    fn render_map(&mut self, map: &MapNode, indent: &str, out: &mut Vec<Arc<str>>) {
        let mut before = std::mem::take(self).children;
        let render = |(name, node): (&MapKey, &Arc<TreeNode>)| {
            let mut child = before.remove(name).unwrap_or_default();
            child.render_entry(name, node, indent, out);
            (name.clone(), child)
        };
        self.children = map.iter().map(render).collect();
    }

    fn render_entry(&mut self, name: &str, node: &TreeNode, indent: &str, out: &mut Vec<Arc<str>>) {
        if let Some(map) = node.as_map().filter(|_| node.size_bytes() > FRAGMENT_BYTES_MAX) {
            let empty = render_yaml_entry(name, Value::Object(Default::default()));
            if let Some(heading) = empty.strip_suffix(" {}\n").filter(|it| !it.contains('\n')) {
                out.push(format!("{indent}{heading}\n").into());
                return self.render_map(map, &format!("{indent}  "), out);
            }
        }
        self.children.clear();
        let key = (node.hash(), node.float_digest());
        self.fragment.take_if(|(known, _)| *known != key);
        let (_, text) = self.fragment.get_or_insert_with(|| {
            let lines = render_yaml_entry(name, node.to_redacted_value());
            let indented = |line| [if line == "\n" { "" } else { indent }, line];
            (key, String::from_iter(lines.split_inclusive('\n').flat_map(indented)).into())
        });
        out.push(text.clone());
    }
}

/// Renders a map with the single key `name` as YAML.
fn render_yaml_entry(name: &str, value: Value) -> String {
    jobfile::yaml(&Value::Object([(name.to_owned(), value)].into_iter().collect()))
}

/// The fragments give the same text as rendering the map in one pass.
fn render_config_body(root: &MapNode, cache: &mut Fragments) -> Vec<Arc<str>> {
    let mut body = Vec::from_iter(root.is_empty().then(|| "{}\n".into()));
    cache.render_map(root, "", &mut body);
    body
}

/// The file of one revision.
pub struct ClusterYaml(Vec<Arc<str>>);

impl ClusterYaml {
    pub fn of(state: &State) -> ClusterYaml {
        ClusterYaml::with_cache(state, &mut Fragments::default())
    }

    pub fn with_cache(state: &State, cache: &mut Fragments) -> ClusterYaml {
        let root = state.config.root().as_map();
        let mut pieces = root.map(|root| render_config_body(root, cache)).unwrap_or_default();
        let mut checksum = Context::new(&SHA256);
        pieces.iter().for_each(|piece| checksum.update(piece.as_bytes()));
        let header = format!(
            "# The configuration of cluster {}, published by tiebeamd: do not edit, use its jobs.\n\
             # revision: {}\n# root: sha256:{}\n{CHECKSUM}{}\n",
            state.cluster.name,
            state.revision,
            hex(&state.config.hash()),
            hex(checksum.finish().as_ref()),
        );
        pieces.insert(0, header.into());
        ClusterYaml(pieces)
    }

    pub fn pieces(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|piece| &**piece)
    }

    pub fn bytes(&self) -> usize {
        self.pieces().map(str::len).sum()
    }

    pub fn reader(&self) -> impl Read + '_ {
        PieceReader(self.pieces().map(str::as_bytes).collect())
    }

    /// Whether the file has exactly this text.
    pub fn is_in(&self, file: &Path) -> bool {
        let Ok(file) = File::open(file) else { return false };
        let has_length = file.metadata().is_ok_and(|about| about.len() == self.bytes() as u64);
        let (mut file, mut found) = (BufReader::with_capacity(BUFFER_BYTES, file), Vec::new());
        has_length
            && self.pieces().all(|expected| {
                found.resize(expected.len(), 0);
                file.read_exact(&mut found).is_ok() && found == expected.as_bytes()
            })
    }
}

struct PieceReader<'a>(VecDeque<&'a [u8]>);

impl Read for PieceReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.0.pop_front_if(|piece| piece.is_empty()).is_some() {}
        self.0.front_mut().map_or(Ok(0), |piece| piece.read(buffer))
    }
}

/// Whether the checksum in a published file's header does not match its body.
pub fn is_manually_edited(file: impl Read) -> bool {
    let check = || -> io::Result<bool> {
        let (mut file, mut stated) =
            (BufReader::with_capacity(BUFFER_BYTES, file), Vec::<u8>::new());
        while file.fill_buf()?.starts_with(b"#") {
            let mut line = Vec::new();
            file.read_until(b'\n', &mut line)?;
            stated.extend(
                line.trim_ascii_end().strip_prefix(CHECKSUM.as_bytes()).unwrap_or_default(),
            );
        }
        let mut checksum = Context::new(&SHA256);
        while let piece @ [_, ..] = file.fill_buf()? {
            checksum.update(piece);
            let bytes = piece.len();
            file.consume(bytes);
        }
        Ok(stated != hex(checksum.finish().as_ref()).as_bytes())
    };
    check().unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use tiebeam_core::{ConfigPath as Place, ConfigTree};
    use tiebeamd_store::durable_file::scratch::ScratchFolder;

    #[test]
    fn an_edited_file_is_distinguished_from_a_published_one() {
        let published = String::from_iter(
            ClusterYaml::of(&tiebeam_core::fixture::single_node_state()).pieces(),
        );
        assert!(!is_manually_edited(published.as_bytes()));
        assert!(is_manually_edited(published.replacen("admin", "nimda", 1).as_bytes()));
        assert!(is_manually_edited(format!("{published}# mine\n").as_bytes()));
        assert!(is_manually_edited(&b""[..]) && is_manually_edited(&b"a: 1\n"[..]));
        let latin_1 = [published.as_bytes(), b"caf\xe9: 1\n"].concat();
        assert!(is_manually_edited(&latin_1[..]), "an editor need not write UTF-8");
    }

    #[test]
    fn any_difference_of_a_large_file_is_found() {
        let folder = ScratchFolder::new();
        let (file, text) = (folder.path().join("a"), "a: 1\n".repeat(20_000));
        let yaml = |text: &str| ClusterYaml(vec![text[..9].into(), text[9..].into()]);
        assert!(!yaml(&text).is_in(&file));
        std::fs::write(&file, &text).unwrap();
        assert!(yaml(&text).is_in(&file));
        for other in [format!("{text}\n"), text[1..].to_owned(), format!("{}!", &text[..99_999])] {
            assert!(!yaml(&other).is_in(&file));
        }
    }

    #[test]
    fn cached_rendering_matches_rendering_in_one_pass() {
        let mut pieces = Fragments::default();
        let mut tree = ConfigTree::new();
        let mut check = |tree: &ConfigTree| {
            let whole = jobfile::yaml(&tree.root().to_redacted_value());
            assert_eq!(
                render_config_body(tree.root().as_map().unwrap(), &mut pieces).concat(),
                whole
            );
            pieces.children.len()
        };
        assert_eq!(check(&tree), 0);
        let lines = "first\n\n  indented\n\nlast\n";
        for (nth, value) in [
            json!({"on": {"yes": lines, "1": [[], {}, [1, {"a": lines}], "- x"]}, "~": null}),
            json!({"a: b": " led", "#": "trailing ", "empty": "", "e": {}, "l": []}),
            json!({"x".repeat(300): "long key", "": 1.5, "tab\there": "\t"}),
            json!({"deep": {"deeper": {"deepest": "two\nlines", "b": true}}, "q": "'\"\u{e9}"}),
            json!({"breaks": "a\nb\u{2028}c", "more": "a\nb\u{85}c\n\u{2029}d"}),
            json!("no map"),
            json!({}),
        ]
        .into_iter()
        .enumerate()
        {
            let mut value = value;
            if let Some(object) = value.as_object_mut() {
                // No name in a configuration is empty or holds a control character.
                object.retain(|name, _| !name.is_empty() && !name.chars().any(char::is_control));
            }
            let at = Place::parse(["app", "true", "a b"][nth % 3]).unwrap();
            tree = tree.set(&at, &value, nth as u64).unwrap();
            check(&tree);
        }
        let changed = tree.set(&Place::parse("app/deep").unwrap(), &json!(lines), 9).unwrap();
        check(&changed);
        let gone = changed.without_path(&Place::parse("app").unwrap(), 10).unwrap();
        assert_eq!(check(&gone), 2, "what is gone is forgotten");
    }

    #[test]
    fn fragments_of_large_maps_give_the_text_of_one_pass() {
        use tiebeam_core::config::path::path;
        let host = json!({"motd": " a\n\nb\n", "ports": [1, {"a": []}], "none": {}});
        let hosts = Value::from_iter((0..900).map(|n| (format!("h {n}: x"), host.clone())));
        let flat = Value::from_iter((0..4000).map(|n| (n.to_string(), n)));
        assert!([&hosts, &flat].iter().all(|it| it.to_string().len() > FRAGMENT_BYTES_MAX));
        let mut tree = ConfigTree::new();
        let mut cache = Fragments::default();
        for value in [json!({"a": hosts, "k".repeat(200): hosts}), hosts, flat, host] {
            tree = tree.set(&path(&["app", "yes"]), &value, 1).unwrap();
            let body = render_config_body(tree.root().as_map().unwrap(), &mut cache).concat();
            assert_eq!(body, jobfile::yaml(&tree.root().to_redacted_value()));
        }
    }
}
