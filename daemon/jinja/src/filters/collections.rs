//! Filters on lists and maps.

use super::{is_list, members};
use crate::error::invalid;
use minijinja::value::{Kwargs, Rest, ValueKind, ValueOrKwargs, from_args};
use minijinja::{Error, Value, context};
use std::collections::{BTreeMap, BTreeSet};

fn flattened(items: impl Iterator<Item = Value>, levels: usize) -> Result<Vec<Value>, Error> {
    let is_null = |item: &Value| item.is_none() || matches!(item.as_str(), Some("None" | "null"));
    let mut flat = Vec::new();
    for item in items.filter(|item| !is_null(item)) {
        match levels.checked_sub(1).filter(|_| is_list(&item)) {
            Some(deeper) => flat.extend(flattened(item.try_iter()?, deeper)?),
            None => flat.push(item),
        }
    }
    Ok(flat)
}

pub(super) fn flatten(list: &Value, levels: Option<usize>, named: Kwargs) -> Result<Value, Error> {
    let levels = levels.or(named.get("levels")?).unwrap_or(usize::MAX);
    named.assert_all_used()?;
    flattened(list.try_iter()?, levels).map(Value::from)
}

fn merge(base: &Value, patch: &Value, is_recursive: bool, lists: &str) -> Result<Value, Error> {
    let is_map = |value: &Value| value.kind() == ValueKind::Map;
    let mut merged = BTreeMap::from_iter(members(base)?);
    for (key, new) in members(patch)?.into_iter().filter(|_| base != patch) {
        let value = match merged.get(&key) {
            Some(old) if is_recursive && is_map(old) && is_map(&new) => {
                merge(old, &new, is_recursive, lists)?
            }
            Some(old) if is_list(old) && is_list(&new) => match lists {
                "replace" => new,
                "keep" => old.clone(),
                "append" => old.try_iter()?.chain(new.try_iter()?).collect(),
                "prepend" => new.try_iter()?.chain(old.try_iter()?).collect(),
                _ => return Err(invalid("`list_merge` is replace, keep, append or prepend")),
            },
            _ => new,
        };
        merged.insert(key, value);
    }
    Ok(Value::from_object(merged))
}

pub(super) fn combine(args: Rest<ValueOrKwargs>) -> Result<Value, Error> {
    let args = args.into_values();
    let (maps, named): (&[Value], Kwargs) = from_args(&args)?;
    let is_recursive = named.get::<Option<bool>>("recursive")?.unwrap_or(false);
    let lists = named.get::<Option<&str>>("list_merge")?.unwrap_or("replace");
    named.assert_all_used()?;
    let maps = flattened(maps.iter().cloned(), 1)?;
    maps.iter().try_rfold(context! {}, |patch, base| merge(base, &patch, is_recursive, lists))
}

pub(super) fn dict2items(map: &Value) -> Result<Value, Error> {
    Ok(members(map)?.into_iter().map(|(key, value)| context! { key, value }).collect())
}

fn items(list: &Value) -> Result<impl Iterator<Item = Value>, Error> {
    if list.is_none() { Err(invalid("give a list")) } else { list.try_iter() }
}

/// Keeps the order of first appearance. Ansible's order changes from run to run.
fn distinct(items: impl Iterator<Item = Value>) -> Value {
    let mut seen = BTreeSet::new();
    items.filter(|item| seen.insert(item.clone())).collect()
}

pub(super) fn difference(left: &Value, right: &Value) -> Result<Value, Error> {
    let right = BTreeSet::from_iter(items(right)?);
    Ok(distinct(items(left)?.filter(|item| !right.contains(item))))
}

pub(super) fn intersect(left: &Value, right: &Value) -> Result<Value, Error> {
    let right = BTreeSet::from_iter(items(right)?);
    Ok(distinct(items(left)?.filter(|item| right.contains(item))))
}

pub(super) fn union(left: &Value, right: &Value) -> Result<Value, Error> {
    Ok(distinct(items(left)?.chain(items(right)?)))
}
