//! A checker must give the result and the text of the whole check, or replicas diverge.

use super::{Checker, Secrets};
use crate::config::path::{ConfigPath, path};
use crate::config::tree::{ConfigTree, NARROW_MAX, encode_sealed_secret, merge_patch};
use crate::config::validation::{Phase, Violation, check_against_schema};
use serde_json::{Value, json};
use std::sync::Arc;

/// A case is one tree. Each schema gets a sequence of this many.
const CASES_OF_A_SCHEMA: u64 = 20;
/// Few, so that schemas and values meet.
const NAMES: [&str; 5] = ["a", "b", "ab", "c/~", "type"];
const DRAFTS: [&str; 5] = [
    "http://json-schema.org/draft-04/schema#",
    "http://json-schema.org/draft-06/schema#",
    "http://json-schema.org/draft-07/schema#",
    "https://json-schema.org/draft/2019-09/schema",
    "https://json-schema.org/draft/2020-12/schema",
];
const REFERENCES: [&str; 5] = ["#/$defs/a", "#/$defs/a", "#/$defs/%61", "#/$defs/c~1", "#"];

pub(crate) struct Dice(pub u64);

impl Dice {
    pub fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 33) as usize % bound
    }

    pub fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())].clone()
    }

    fn name(&mut self) -> &'static str {
        self.pick(&NAMES)
    }

    fn leaf(&mut self) -> Value {
        match self.below(100) {
            0 => self.pick(&[json!(1_u64 << 53), json!(9_007_199_254_740_992.0)]),
            1..=8 => encode_sealed_secret(self.name(), self.name()),
            9..=20 => self.pick(&[json!([]), json!([1, 1.0]), json!([1, 1]), json!([{"a": 1}])]),
            21..=45 => self.pick(&[json!("x"), json!("long"), json!(true), Value::Null]),
            _ => self.pick(&[json!(1), json!(1.0), json!(0), json!(-0.0), json!(2), json!(1.5)]),
        }
    }

    fn value(&mut self, depth: usize) -> Value {
        if depth == 0 || self.below(2) == 0 { self.leaf() } else { self.map(depth) }
    }

    fn map(&mut self, depth: usize) -> Value {
        let mut map = json!({});
        for _ in 0..self.below(6) {
            map[self.name()] = self.value(depth - 1);
        }
        // Near the limit, so that single keys turn a narrow map into a wide one and back.
        if self.below(12) == 0 {
            let filler = self.leaf();
            for number in 0..NARROW_MAX - 3 + self.below(6) {
                map[format!("w{number}")] = filler.clone();
            }
        }
        map
    }

    fn leaf_schema(&mut self) -> Value {
        match self.below(12) {
            0 => json!({"type": self.pick(&["integer", "number", "string", "object"])}),
            1..=3 => json!({"type": ["integer", "object"]}),
            4 => json!({"enum": [0, 1, self.leaf(), {}]}),
            5 => json!({"not": {"const": self.value(1)}}),
            6 => json!({"maximum": 1, "maxLength": 1, "uniqueItems": true}),
            7 => json!({(self.pick(&["secret", "writeOnly"])): true, "type": "string"}),
            8 => json!(self.below(2) == 0),
            9 => json!({"maxProperties": 2}),
            _ => json!({"$ref": self.pick(&REFERENCES)}),
        }
    }

    /// Keywords that judge each key by itself.
    fn separable(&mut self, depth: usize) -> Value {
        match self.below(12) {
            0..=3 => json!({"properties": {
                (self.name()): self.schema(depth),
                (self.name()): self.schema(depth),
            }}),
            4 | 5 => json!({"additionalProperties": self.schema(depth)}),
            6 | 7 => {
                let pattern = self.pick(&["^a", "b$", "^w1"]);
                json!({"patternProperties": {pattern: self.schema(depth)}})
            }
            8 => json!({"required": [self.name()]}),
            9 => json!({"allOf": [self.schema(depth), self.schema(depth)]}),
            10 => json!({"$ref": self.pick(&REFERENCES)}),
            _ => json!({"type": "object", "propertyNames": {"maxLength": 3}, "x-note": 1}),
        }
    }

    /// Keywords that relate keys to each other.
    fn relating(&mut self, depth: usize) -> Value {
        match self.below(10) {
            0 => json!({"minProperties": 1 + self.below(3)}),
            1 | 2 => json!({"maxProperties": self.pick(&[2, 3, NARROW_MAX])}),
            3 => {
                let keyword = self.pick(&["dependentRequired", "dependencies"]);
                json!({keyword: {(self.name()): [self.name()]}})
            }
            4 => json!({"dependentSchemas": {(self.name()): self.schema(depth)}}),
            5 => json!({"unevaluatedProperties": self.schema(depth)}),
            6 => json!({"oneOf": [self.schema(depth), {"required": [self.name()]}]}),
            7 => json!({"anyOf": [self.schema(depth), self.schema(depth)]}),
            8 => json!({"not": {"required": ["a", "b"]}}),
            _ => json!({"if": {"required": [self.name()]}, "then": self.schema(depth)}),
        }
    }

    fn map_schema(&mut self, depth: usize) -> Value {
        let mut schema = serde_json::Map::new();
        for _ in 0..=self.below(3) {
            let part = match self.below(6) {
                0 => self.relating(depth - 1),
                _ => self.separable(depth - 1),
            };
            schema.extend(part.as_object().unwrap().clone());
        }
        Value::Object(schema)
    }

    fn schema(&mut self, depth: usize) -> Value {
        match self.below(40) {
            _ if depth == 0 => self.leaf_schema(),
            0 => self.document(depth, true),
            1..=15 => self.leaf_schema(),
            _ => self.map_schema(depth),
        }
    }

    /// A schema with the targets of all references.
    fn document(&mut self, depth: usize, has_id: bool) -> Value {
        let mut schema = self.map_schema(depth);
        schema["$defs"] = json!({"a": self.map_schema(1), "c/": self.leaf_schema()});
        if has_id {
            schema["$id"] = json!(format!("urn:test:{}", self.below(1 << 30)));
        }
        if self.below(4) == 0 {
            schema["$schema"] = json!(self.pick(&DRAFTS));
        }
        schema
    }

    /// A key of some map at or below `at`, which need not exist.
    fn place(&mut self, tree: &ConfigTree, at: &ConfigPath) -> ConfigPath {
        let place = at.child(if self.below(10) == 0 { "w1" } else { self.name() });
        let is_map = tree.get(&place).is_some_and(|node| node.as_map().is_some());
        if is_map && self.below(3) > 0 { self.place(tree, &place) } else { place }
    }

    fn change(&mut self, tree: &ConfigTree, at: &ConfigPath, revision: u64) -> ConfigTree {
        let place = self.place(tree, at);
        let old = tree.get(&place).map(|node| node.to_sealed_value());
        let without = tree.without_path(&place, revision).unwrap();
        let changed = match self.below(20) {
            0 => tree.set(at, &self.map(2), revision),
            1..=4 => Ok(without),
            5..=7 => tree.set(&place, &merge_patch(old, &self.map(2)), revision),
            // A plain set would keep the old node, because 1 and 1.0 have one hash.
            8 | 9 => without.set(&place, &with_floats(&old.unwrap_or_default()), revision),
            _ => tree.set(&place, &self.value(2), revision),
        };
        // The tree refuses a merge into a secret.
        changed.unwrap_or_else(|_| tree.clone())
    }
}

fn with_floats(value: &Value) -> Value {
    match value {
        Value::Number(number) => json!(number.as_f64()),
        Value::Array(items) => items.iter().map(with_floats).collect(),
        Value::Object(map) => map.iter().map(|(key, it)| (key.clone(), with_floats(it))).collect(),
        other => other.clone(),
    }
}

#[derive(Debug, Default)]
struct Shares {
    valid: u64,
    invalid: u64,
    /// Cases that passed on a smaller copy, without a whole check.
    pruned_valid: u64,
    pruned_invalid: u64,
    from_invalid: u64,
    wrong_schema: u64,
}

/// Asserts that both checks agree on the section `app`, and returns their result.
fn compare(checker: &Checker, tree: &ConfigTree, shares: &mut Shares) -> Result<(), Violation> {
    let _ = compare_with(Secrets::AsHashes, checker, tree, &mut Shares::default());
    compare_with(Secrets::PassedOver, checker, tree, shares)
}

fn compare_with(
    secrets: Secrets,
    checker: &Checker,
    tree: &ConfigTree,
    shares: &mut Shares,
) -> Result<(), Violation> {
    let at = path(&["app"]);
    let node = tree.get(&at).unwrap();
    let value = node.to_redacted_value();
    let counts = |pointer: &str| secrets.counts(node, pointer);
    let passed = checker.passed[secrets as usize].lock().clone();
    let part = checker.prune(vec![&checker.rules], passed.as_ref(), node);
    let expected = check_against_schema(&at, &checker.schema, &value, &counts, Phase::Apply);
    assert_eq!(
        checker.check(&at, node, secrets, Phase::Apply),
        expected,
        "schema {}\npassed {}\nvalue {value}\npruned {part}",
        checker.schema,
        passed.map(|it| it.to_redacted_value()).unwrap_or_default(),
    );
    let on_a_part = checker.compiled.as_ref().filter(|_| part != value).map(|it| it.accepts(&part));
    match &expected {
        Ok(()) => shares.valid += 1,
        Err(wrong) if wrong.why.contains("not a valid JSON Schema") => shares.wrong_schema += 1,
        Err(_) => shares.invalid += 1,
    }
    shares.pruned_valid += u64::from(on_a_part == Some(true));
    shares.pruned_invalid += u64::from(on_a_part == Some(false) && expected.is_err());
    expected
}

fn tree_of(value: &Value) -> ConfigTree {
    ConfigTree::new().set(&path(&["app"]), value, 1).unwrap()
}

fn compare_a_sequence(dice: &mut Dice, shares: &mut Shares) {
    let has_id = dice.below(5) == 0;
    let checker = Checker::new(Arc::new(dice.document(2, has_id)));
    let mut tree = tree_of(&dice.map(3));
    let mut last_valid = None;
    for revision in 2..2 + CASES_OF_A_SCHEMA {
        if compare(&checker, &tree, shares).is_ok() {
            last_valid = Some(tree.clone());
        } else if dice.below(3) == 0 {
            // As after a restore without secrets.
            shares.from_invalid += 1;
        } else {
            tree = last_valid.clone().unwrap_or_else(|| tree_of(&dice.map(2)));
        }
        for _ in 0..=dice.below(2) {
            tree = dice.change(&tree, &path(&["app"]), revision);
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "the long tier sets the seed and the length")]
fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect(name))
}

#[test]
#[expect(clippy::disallowed_macros, reason = "a test shows its seed and its coverage")]
fn random_changes_get_the_result_of_the_whole_check() {
    let (seed, cases) = (setting("TIEBEAM_SEED", 1), setting("TIEBEAM_SCHEMA_CASES", 2_000));
    println!("TIEBEAM_SEED={seed} TIEBEAM_SCHEMA_CASES={cases}");
    let mut dice = Dice(seed);
    let mut shares = Shares::default();
    for _ in 0..cases / CASES_OF_A_SCHEMA {
        compare_a_sequence(&mut dice, &mut shares);
    }
    println!("{shares:?}");
    for (count, percent) in [
        (shares.valid, 30),
        (shares.invalid, 15),
        (shares.pruned_valid, 15),
        (shares.pruned_invalid, 3),
        (shares.from_invalid, 3),
    ] {
        assert!(100 * count >= percent * cases, "{count} is below {percent} %: {shares:?}");
    }
}

/// Random cases seldom hit these. In each, the changed keys alone would pass.
#[test]
fn a_violation_that_needs_an_unchanged_key_is_found() {
    let one = json!({"maxProperties": 1});
    let inner = json!({"$id": "urn:test:a", "$ref": "#/$defs/a", "$defs": {"a": one}});
    for schema in [
        json!({"properties": {"a": inner}, "$defs": {"a": {}}}),
        json!({"properties": {"a": {"$ref": "#/$defs/%61"}}, "$defs": {"a": one, "%61": {}}}),
        json!({"properties": {"a": {}}, "patternProperties": {"^a": one}}),
        json!({"properties": {"a": {}}, "allOf": [{"additionalProperties": one}]}),
    ] {
        assert_second_fails(schema, [json!({"a": {"x": 1}}), json!({"a": {"x": 1, "y": 1}})]);
    }
    let whole = json!({"$schema": DRAFTS[0], "properties": {"a": {"type": "integer"}}});
    assert_second_fails(whole, [json!({"a": 1}), json!({"a": 1.0})]);
    let large = 1_u64 << 53;
    let limited = json!({"properties": {"a": {"maximum": large}}});
    assert_second_fails(limited, [json!({"a": large}), json!({"a": large + 1})]);
}

fn assert_second_fails(schema: Value, values: [Value; 2]) {
    let checker = Checker::new(Arc::new(schema));
    let passes = values.map(|it| compare(&checker, &tree_of(&it), &mut Shares::default()).is_ok());
    assert_eq!(passes, [true, false], "{}", checker.schema);
}
