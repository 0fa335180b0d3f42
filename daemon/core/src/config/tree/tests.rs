use super::*;
use serde_json::Map;
use serde_json::json;

fn p(text: &str) -> ConfigPath {
    ConfigPath::parse(text).unwrap()
}

#[test]
fn untouched_nodes_keep_their_revisions() {
    let one = ConfigTree::new().set(&p("app"), &json!({"a": 1, "b": {"c": 2}}), 1).unwrap();
    let two = one.set(&p("app"), &json!({"a": 1, "b": {"c": 3}}), 2).unwrap();
    assert_eq!(two.revision_at(&p("app/a")), Some(1));
    assert_eq!(two.revision_at(&p("app/b/c")), Some(2));
    assert_eq!(two.revision_at(&p("app")), Some(2));
    assert_eq!(two.set(&p("app/a"), &json!(1), 3).unwrap().hash(), two.hash());
    assert_eq!(two.set(&p("app/b/c"), &json!(2), 3).unwrap().hash(), one.hash());
}

#[test]
fn the_hash_depends_on_content_only_however_wide_the_map() {
    let names: Vec<String> = (0..200).map(|n| format!("name{n}")).collect();
    let mut forward = ConfigTree::new();
    for (n, name) in names.iter().enumerate() {
        forward = forward.set(&p(&format!("app/{name}")), &json!(n), n as u64).unwrap();
    }
    let all: Map<String, Value> =
        names.iter().enumerate().map(|(n, name)| (name.clone(), json!(n))).collect();
    let at_once = ConfigTree::new().set(&p("app"), &Value::Object(all), 9).unwrap();
    assert_eq!(forward.hash(), at_once.hash());
    let mut shrunk = forward;
    for name in &names[60..] {
        shrunk = shrunk.without_path(&p(&format!("app/{name}")), 300).unwrap();
    }
    let few: Map<String, Value> =
        names[..60].iter().enumerate().map(|(n, name)| (name.clone(), json!(n))).collect();
    let few = ConfigTree::new().set(&p("app"), &Value::Object(few), 9).unwrap();
    assert_eq!(shrunk.hash(), few.hash());
    assert_eq!(shrunk.size_bytes(), few.size_bytes());
}

#[test]
fn a_snapshot_keeps_hash_and_revisions() {
    let tree = ConfigTree::new()
        .set(&p("app"), &json!({"list": [1, {"m": 2}], "m": {}, "v": 1.5}), 4)
        .unwrap()
        .set(&p("ssl/key"), &encode_sealed_secret("sealed1.x", "sha256:00"), 5)
        .unwrap();
    let text = serde_json::to_string(&tree).unwrap();
    let back: ConfigTree = serde_json::from_str(&text).unwrap();
    assert_eq!((back.hash(), back.revision_at(&p("app/v"))), (tree.hash(), Some(4)));
    assert_eq!(back, tree);
    assert_eq!(back.redacted_value(&p("ssl")), Some(json!({"key": {"secret": "sha256:00"}})));
}

#[test]
fn each_limit_has_its_own_error() {
    let tree = ConfigTree::new().set(&p("app/a"), &json!(1), 1).unwrap();
    assert_eq!(tree.set(&p("app/a/b"), &json!(1), 2), Err(TreeError::NotAMap(p("app/a"))));
    assert_eq!(tree.set(&ConfigPath::root(), &json!(1), 2), Err(TreeError::Root));
    let long = json!("x".repeat(APP_VALUE_BYTES_MAX + 1));
    assert!(matches!(tree.set(&p("app/b"), &long, 2), Err(TreeError::ValueTooLarge { .. })));
    let deep = "a/".repeat(40) + "b";
    assert!(matches!(tree.set(&p(&deep), &json!(1), 2), Err(TreeError::TooDeep(_))));
    let lists = |below: usize| (0..below).fold(json!([]), |inner, _| json!([inner]));
    assert!(tree.set(&p("app/c"), &lists(30), 2).is_ok());
    assert!(matches!(tree.set(&p("app/c"), &lists(31), 2), Err(TreeError::TooDeep(_))));
    assert!(matches!(
        tree.set(&p("app/c"), &json!({"$sealed": 1}), 2),
        Err(TreeError::Reserved(_))
    ));
}
