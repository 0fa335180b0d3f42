//! Deserializes YAML nodes with serde, so that a type error names the value's line.

use super::{Content, Name, Node, Place, YamlError};
use serde::de::value::StrDeserializer;
use serde::de::{
    self, DeserializeOwned, DeserializeSeed, Deserializer, IntoDeserializer, MapAccess, SeqAccess,
    Visitor,
};
use serde::forward_to_deserialize_any;
use serde_json::Value;
use std::fmt;

/// Deserializes a YAML node into `T`.
pub(super) fn deserialize_node<T: DeserializeOwned>(node: &Node) -> Result<T, YamlError> {
    T::deserialize(node).map_err(|error| error.with_default_position(node.place))
}

impl YamlError {
    /// Sets the error's position, unless it already has one.
    fn with_default_position(self, place: Place) -> YamlError {
        if self.line == 0 { place.error_here(self.reason) } else { self }
    }
}

impl de::Error for YamlError {
    fn custom<T: fmt::Display>(text: T) -> YamlError {
        Place::default().error_here(text.to_string())
    }
}

impl<'de> Deserializer<'de> for &'de Node {
    type Error = YamlError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, YamlError> {
        match &self.content {
            Content::Scalar { value: Err(reason), .. } => Err(self.place.error_here(reason)),
            Content::Scalar { value: Ok(Value::Null), .. } => visitor.visit_unit(),
            Content::Scalar { value: Ok(Value::Bool(value)), .. } => visitor.visit_bool(*value),
            Content::Scalar { value: Ok(Value::Number(number)), text } => {
                match (number.as_u64(), number.as_i64(), number.as_f64()) {
                    (Some(number), _, _) => visitor.visit_u64(number),
                    (_, Some(number), _) => visitor.visit_i64(number),
                    (_, _, Some(number)) => visitor.visit_f64(number),
                    _ => visitor.visit_borrowed_str(text),
                }
            }
            Content::Scalar { text, .. } => visitor.visit_borrowed_str(text),
            Content::List(items) => visitor.visit_seq(YamlSequenceAccess(items.iter())),
            Content::Map(members) => {
                visitor.visit_map(YamlNodeMapAccess { members: members.iter(), value: None })
            }
        }
    }

    /// A string field takes the scalar as typed, even if it looks like a number.
    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, YamlError> {
        match &self.content {
            Content::Scalar { value: Ok(Value::Null), .. } => self.deserialize_any(visitor),
            Content::Scalar { text, .. } => visitor.visit_borrowed_str(text),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, YamlError> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, YamlError> {
        match &self.content {
            Content::Scalar { value: Ok(Value::Null), .. } => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, YamlError> {
        match &self.content {
            Content::Scalar { text, .. } => {
                let word: StrDeserializer<'_, YamlError> = text.as_str().into_deserializer();
                visitor.visit_enum(word)
            }
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, YamlError> {
        visitor.visit_newtype_struct(self)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char bytes byte_buf unit unit_struct
        seq tuple tuple_struct map struct identifier ignored_any
    }
}

struct YamlSequenceAccess<'a>(std::slice::Iter<'a, Node>);

impl<'de> SeqAccess<'de> for YamlSequenceAccess<'de> {
    type Error = YamlError;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, YamlError> {
        let item = self.0.next();
        item.map(|item| {
            seed.deserialize(item).map_err(|error| error.with_default_position(item.place))
        })
        .transpose()
    }
}

struct YamlNodeMapAccess<'a> {
    members: std::slice::Iter<'a, (Name, Node)>,
    value: Option<&'a Node>,
}

impl<'de> MapAccess<'de> for YamlNodeMapAccess<'de> {
    type Error = YamlError;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, YamlError> {
        let Some((name, node)) = self.members.next() else { return Ok(None) };
        self.value = Some(node);
        let text: StrDeserializer<'_, YamlError> = name.text.as_str().into_deserializer();
        seed.deserialize(text).map(Some).map_err(|error| error.with_default_position(name.place))
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, YamlError> {
        let node = self
            .value
            .take()
            .ok_or_else(|| <YamlError as de::Error>::custom("a value without its key"))?;
        seed.deserialize(node).map_err(|error| error.with_default_position(node.place))
    }
}
