use crate::limits::{self, Budget, Exceeded, NESTING_MAX, THREAD_STACK_BYTES};
use crate::{first_schema_violation, opaque_branches};
use serde_json::{Value, json};

const DRAFTS: [&str; 4] = [
    "http://json-schema.org/draft-04/schema#",
    "http://json-schema.org/draft-07/schema#",
    "https://json-schema.org/draft/2019-09/schema",
    "https://json-schema.org/draft/2020-12/schema",
];

struct Dice(u64);

impl Dice {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 33) as usize % bound
    }

    fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())].clone()
    }

    fn name(&mut self) -> &'static str {
        self.pick(&["a", "b", "oneOf"])
    }

    fn value(&mut self, depth: usize) -> Value {
        match self.below(if depth == 0 { 2 } else { 6 }) {
            0 => json!(self.below(3)),
            1 => json!(self.name()),
            2 => json!([self.value(depth - 1), self.value(depth - 1)]),
            _ => json!({(self.name()): self.value(depth - 1), (self.name()): self.value(0)}),
        }
    }

    fn keyword(&mut self, depth: usize) -> (&'static str, Value) {
        let below = depth.saturating_sub(1);
        match self.below(if depth == 0 { 6 } else { 16 }) {
            0 => ("type", json!(self.pick(&["integer", "string", "object", "array"]))),
            1 => ("required", json!([self.name()])),
            2 => ("enum", json!([0, self.name(), {"oneOf": [{"$ref": "#"}]}])),
            3 | 4 => ("$ref", json!(self.pick(&["#", "#/definitions/a", "#/definitions/b"]))),
            5 if self.below(20) == 0 => ("$ref", json!(self.pick(&["#/anyOf/0", "#name"]))),
            5 if self.below(20) == 0 => ("$anchor", json!("name")),
            5 => ("maximum", json!(1)),
            6..=9 => {
                let branches = Vec::from_iter((0..=self.below(3)).map(|_| self.schema(below)));
                (self.pick(&["oneOf", "anyOf", "oneOf", "anyOf", "allOf"]), json!(branches))
            }
            10 | 11 => ("properties", json!({(self.name()): self.schema(below)})),
            12 => (self.pick(&["items", "additionalProperties"]), self.schema(below)),
            13 => (self.pick(&["unevaluatedProperties", "unevaluatedItems"]), self.schema(0)),
            14 => ("propertyNames", self.schema(below)),
            _ => (self.pick(&["not", "if", "then", "else"]), self.schema(below)),
        }
    }

    fn schema(&mut self, depth: usize) -> Value {
        (0..=self.below(2)).map(|_| self.keyword(depth)).collect()
    }
}

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect(name))
}

/// To collect the errors of all branches would take terabytes here.
#[test]
fn a_wrong_leaf_deep_in_a_recursive_choice_is_found() {
    let operator = |name| {
        let args = json!({"items": {"$ref": "#/$defs/rule"}});
        json!({"type": "object", "properties": {"op": {"const": name}, "args": args}})
    };
    let mut branches = ["and", "or", "not", "eq", "lt", "gt", "in", "add"].map(operator).to_vec();
    branches.push(json!({"type": "string"}));
    let schema = json!({"$defs": {"rule": {"oneOf": branches}}, "$ref": "#/$defs/rule"});
    let nest = |leaf| (0..14).fold(leaf, |inner, _| json!({"op": "or", "args": ["x", inner]}));
    assert_eq!(first_schema_violation(&schema, &nest(json!("5"))), Ok(None));
    let found = first_schema_violation(&schema, &nest(json!(5))).unwrap().unwrap();
    assert_eq!((&*found.value_path, &*found.rule), ("", "/$defs/rule/oneOf"));
}

/// Each of `count` definitions applies the next one. The last applies the whole schema to `a`.
fn chain(count: usize, link: impl Fn(Value) -> Value) -> Value {
    let mut schema = json!({"$ref": "#/$defs/0", "$defs": {}});
    for at in 0..count {
        schema["$defs"][at.to_string()] = link(json!({"$ref": format!("#/$defs/{}", at + 1)}));
    }
    schema["$defs"][count.to_string()] =
        json!({"type": "object", "properties": {"a": {"$ref": "#"}}});
    schema
}

#[test]
fn long_chains_and_multiplying_references_exceed_a_limit() {
    assert_eq!(limits::check(&chain(NESTING_MAX - 3, |next| next)), Ok(()));
    assert_eq!(limits::check(&chain(NESTING_MAX - 2, |next| next)), Err(Exceeded::Nesting));
    let twice = |next: Value| json!({"allOf": [next, next]});
    assert_eq!(limits::check(&chain(10, twice)), Ok(()));
    assert_eq!(limits::check(&chain(30, twice)), Err(Exceeded::Expansion));
    let through_parts = chain(1_200, |next| json!({"items": next}));
    assert_eq!(limits::check(&through_parts), Ok(()));
    assert_eq!(limits::check(&json!({"anyOf": [{"$ref": "#"}, {"$ref": "#"}]})), Ok(()));
}

#[test]
fn a_chain_counts_however_its_references_are_spelt() {
    let spellings: [fn(usize) -> Value; 3] = [
        |at| json!({"$ref": format!("#/%24defs/{}", at + 1)}),
        |at| json!({"$anchor": format!("n{at}"), "$ref": format!("#n{}", at + 1)}),
        |at| json!({"$id": format!("https://example.org/n{at}"), "$ref": format!("n{}", at + 1)}),
    ];
    for link in spellings {
        let definitions = Value::from_iter((0..100).map(|at| (at.to_string(), link(at))));
        let schema = json!({"$defs": definitions, "properties": {"a": {"$ref": "#/$defs/0"}}});
        assert_eq!(limits::check(&schema), Err(Exceeded::Nesting), "{}", link(0));
    }
}

/// The threads of earlier releases have this stack, and a value has at most 32 levels.
#[test]
fn the_longest_chain_fits_the_stack_with_the_deepest_value() {
    let check = || {
        let value = (0..32).fold(json!(1), |inner, _| json!({"a": inner}));
        for is_closed in [false, true] {
            let mut schema = chain(NESTING_MAX - 3, |next| next);
            schema["unevaluatedProperties"] = json!(!is_closed);
            assert!(first_schema_violation(&schema, &value).unwrap().is_some());
        }
    };
    std::thread::Builder::new().stack_size(2 << 20).spawn(check).unwrap().join().unwrap();
}

fn passes_within_budget(schema: Value, value: Value) -> Result<bool, Exceeded> {
    let check =
        move || Budget::of(&schema).run(|| first_schema_violation(&schema, &value) == Ok(None));
    std::thread::Builder::new().stack_size(THREAD_STACK_BYTES).spawn(check).unwrap().join().unwrap()
}

fn nested(levels: usize, leaf: Value) -> Value {
    (0..levels).fold(leaf, |inner, _| json!({"a": inner}))
}

#[test]
fn a_check_that_multiplies_runs_out_of_steps() {
    let below = json!({"properties": {"a": {"$ref": "#"}}});
    let doubling = json!({"type": "object", "allOf": [below, below]});
    let into_branch = json!({"type": "object", "oneOf": [below, {"$ref": "#/oneOf/0"}]});
    let mut empty_leaves = chain(15, |next| json!({"allOf": [next, next]}));
    empty_leaves["$defs"]["15"] = json!({});
    empty_leaves["items"] = json!({"$ref": "#/$defs/0"});
    assert_eq!(passes_within_budget(doubling.clone(), nested(30, json!({}))), Ok(true));
    assert_eq!(passes_within_budget(doubling.clone(), nested(10, json!(1))), Ok(false));
    for (schema, value) in [
        (doubling, nested(30, json!(1))),
        (into_branch, nested(30, json!(1))),
        (empty_leaves, json!(vec![0; 30_000])),
    ] {
        assert_eq!(limits::check(&schema), Ok(()));
        assert_eq!(passes_within_budget(schema, value), Err(Exceeded::Steps));
    }
}

#[test]
fn a_stored_schema_past_the_limits_checks_what_it_safely_can() {
    let long = chain(2_000, |next| next);
    assert_eq!(passes_within_budget(long.clone(), json!({})), Ok(true));
    assert_eq!(passes_within_budget(long, nested(30, json!(1))), Err(Exceeded::Stack));
    let wide = chain(30, |next| json!({"allOf": [next, next]}));
    assert_eq!(passes_within_budget(wide, json!({})), Err(Exceeded::Expansion));
}

#[test]
fn a_full_configuration_fits_the_budget() {
    let schema = json!({"items": {"type": "integer", "minimum": 0, "maximum": 9}});
    assert_eq!(passes_within_budget(schema, json!(vec![0; 2 << 20])), Ok(true));
}

#[test]
fn large_errors_use_the_budget_up_sooner() {
    let check = |key: String, options: usize| {
        let items = json!({"enum": Vec::from_iter(1..=options)});
        let schema = json!({"additionalProperties": {"items": items}});
        passes_within_budget(schema, json!({key: vec![0; 5_000]}))
    };
    assert_eq!(check("k".to_owned(), 3), Ok(false));
    assert_eq!(check("k".repeat(20_000), 3), Err(Exceeded::Steps));
    assert_eq!(check("k".to_owned(), 1_000), Err(Exceeded::Steps));
}

mod seeded {
    use super::*;

    /// Nodes of earlier releases take the library's first error, and replicas must agree.
    #[test]
    fn a_violation_is_the_first_error_of_the_library() {
        let (seed, cases) = (setting("TIEBEAM_SEED", 1), setting("TIEBEAM_SCHEMA_CASES", 2_000));
        let mut dice = Dice(seed);
        let (mut compared, mut valid, mut rewritten) = (0, 0, 0);
        while compared < cases {
            let mut schema = dice.schema(2);
            schema["definitions"] = json!({"a": dice.schema(2), "b": dice.schema(1)});
            schema["$schema"] = json!(dice.pick(&DRAFTS));
            let Ok(library) = jsonschema::validator_for(&schema) else { continue };
            for _ in 0..5 {
                let value = dice.value(2);
                let expected = library.iter_errors(&value).next().map(|error| {
                    (error.instance_path().to_string(), error.schema_path().to_string())
                });
                compared += 1;
                valid += u64::from(expected.is_none());
                rewritten +=
                    u64::from(expected.is_some() && opaque_branches::rewrite(&schema).is_some());
                assert_eq!(
                    first_schema_violation(&schema, &value)
                        .map(|it| it.map(|it| (it.value_path, it.rule))),
                    Ok(expected),
                    "{schema} {value}"
                );
            }
        }
        println!("seed {seed}: {compared} cases, {valid} valid, {rewritten} failed with wrappers");
        assert!(valid > cases / 10 && rewritten > cases / 10);
    }
}

#[test]
fn a_map_that_must_be_empty_names_its_keys() {
    let found = first_schema_violation(&json!({"additionalProperties": false}), &json!({"a": 1}));
    assert_eq!(found.unwrap().unwrap().expected, "it must not have `a`");
}
