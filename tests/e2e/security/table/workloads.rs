//! Every method, with the signed tokens of a pipeline.

use super::*;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ES256, EcdsaKeyPair, KeyPair};

const USER: &str = "u_exausers";

fn add_issuer(node: &TestNode, name: &str) -> EcdsaKeyPair {
    let random = SystemRandom::new();
    let secret = EcdsaKeyPair::generate_pkcs8(&ES256, &random).expect("a key");
    let key = EcdsaKeyPair::from_pkcs8(&ES256, secret.as_ref(), &random).expect("a key");
    let (x, y) = key.public_key().as_ref()[1..].split_at(32);
    let public = json!({"kty": "EC", "crv": "P-256", "x": BASE64.encode(x), "y": BASE64.encode(y)});
    let (issuer, keys) = (format!("https://{name}.invalid"), json!({"keys": [public]}).to_string());
    node.output("user_issuer_set", json!({"name": name, "issuer": issuer, "keys": keys}));
    key
}

fn token(claims: &Value, key: Option<&EcdsaKeyPair>) -> Login {
    let header = json!({"alg": if key.is_some() { "ES256" } else { "none" }});
    let message = [&header, claims].map(|it| BASE64.encode(it.to_string())).join(".");
    let signature =
        key.map(|it| it.sign(&SystemRandom::new(), message.as_bytes()).expect("a signature"));
    Login::Bearer(format!(
        "{message}.{}",
        signature.map(|it| BASE64.encode(it)).unwrap_or_default()
    ))
}

pub(super) fn assert_access(crowd: &PrincipalFixture, admins_job: &str) {
    let node = &crowd.node;
    let (own, other) = (add_issuer(node, "git"), add_issuer(node, "other"));
    let trust = json!({"issuer": "git", "project_id": 20, "ref": "main"});
    node.output("user_modify", json!({"username": USER, "trusts": [trust]}));
    let info = node.output("cluster_info", json!({}));
    let (cluster, now_s) =
        (info["name"].as_str().expect("a name"), super::super::principals::now_us() / 1_000_000);
    let good = json!({
        "iss": "https://git.invalid", "aud": format!("tiebeam:{cluster}:{USER}"), "sub": "shop",
        "exp": now_s + 3600, "project_id": "20", "ref": "main",
    });
    let with = |claim: &str, value: Value| {
        let mut claims = good.clone();
        claims[claim] = value;
        token(&claims, Some(&own))
    };
    let refused = [
        ("another cluster", with("aud", json!(format!("tiebeam:elsewhere:{USER}")))),
        ("another user", with("aud", json!(format!("tiebeam:{cluster}:u_exaadm")))),
        ("another branch", with("ref", json!("fix"))),
        ("expired", with("exp", json!(now_s - 1))),
        ("unsigned", token(&good, None)),
        ("another key", token(&good, Some(&other))),
    ];
    let refused = refused.map(|(title, login)| (title, login, AccessLevel::BadLogin));
    // Each of its connections has a new source, so that failures are not delayed.
    let anybody = crowd.people.iter().find(|it| it.title == "wrong").expect("a principal");
    std::thread::scope(|scope| {
        for (title, login, rank) in
            refused.into_iter().chain([("good", token(&good, Some(&own)), AccessLevel::Plain)])
        {
            scope.spawn(move || {
                let letters = METHODS.map(|(method, rule, params)| {
                    let mut session = RpcTestSession::new(&login, || anybody.connect());
                    let outcome = session.call(ProtocolForm::Single, method, &params(admins_job));
                    let met = AccessResult::from_outcome(&outcome);
                    // A token opens no console, like an API token.
                    let must = match (method, rank) {
                        ("console_code", AccessLevel::Plain) => AccessResult::Forbidden,
                        _ => expected_access(rule, rank, ProtocolForm::Single),
                    };
                    assert_eq!(met, must, "{title} {method}: {outcome:?}");
                    met.letter()
                });
                println!("JWT, {title:16}{}", String::from_iter(letters));
            });
        }
    });
}
