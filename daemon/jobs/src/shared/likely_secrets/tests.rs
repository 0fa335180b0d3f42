use super::names::Name;
use super::rules::{RULES, is_secret};
use super::{deciding_key, find, has_sign};
use serde_json::{Value, json};

fn looks_secret(key: &str, value: &Value) -> bool {
    !find(key, value).is_empty()
}

#[test]
fn each_rule_decides_its_example_and_not_its_neighbour() {
    for (place, rule) in RULES.iter().enumerate() {
        let [(key, value), (other_key, other)] = rule.examples;
        let first = RULES.iter().position(|it| (it.applies)(Name::of(key), value));
        assert_eq!(first, Some(place), "{key}: {value}");
        assert_eq!(looks_secret(key, &value.into()), rule.is_secret, "{key}: {value}");
        assert_ne!(is_secret(Name::of(other_key), other), rule.is_secret, "{other_key}: {other}");
    }
}

#[test]
fn the_search_for_signs_passes_over_ordinary_text_and_over_no_rule() {
    assert!(!has_sign("host: db1\nlevel=info\n<port>5432</port>"));
    for (key, value) in RULES.iter().flat_map(|rule| rule.examples) {
        assert_eq!(Name::of(key), Name::by_words(key), "{key}");
        assert!(has_sign(value) || !is_secret(Name::Ordinary, value), "{value}");
    }
}

#[test]
fn a_pointer_to_a_secret_passes() {
    for (key, value) in [
        ("existingSecretKey", "config.yml"),
        (&deciding_key("existingSecret", "secretKey"), "admin"),
        (&deciding_key("secrets", "name"), "shop"),
        (&deciding_key("tls", "secret"), "shop-tls"),
        ("imagePullSecrets", "registry"),
        ("secrets", "db-login"),
        ("secretSelector", "app=shop"),
        ("fastcgi_pass", "unix:/run/php/fpm.sock"),
        ("password", "<%= ENV['PW'] %>"),
        ("password", "$(DB_PASSWORD)"),
        ("password", "$DB_PASSWORD"),
        ("password", "${A:${B}}"),
        ("password", "${A:?is needed}"),
        ("password", "{{ vault_word }}"),
        ("password", "vault:secret/shop#pw"),
        ("db.password", "{cipher}AQB7x1Y2z3x1Y2z3x1Y2z3"),
        ("db.password", "ENC(x1Y2z3x1Y2z3x1Y2z3==)"),
        ("url", "postgres://${USER:shop}:${WORD}@db/shop"),
        ("TLS_KEY", "server.key"),
        ("CACHE_KEY", "shop.cart.items.by_customer"),
        ("COMMIT", "7d1f0c9ab34e56f8a90b12cd7d1f0c9ab34e56f8"),
        ("IMAGE", "shop@sha256:7d1f0c9ab34e56f8a90b12cd7d1f0c9ab34e56f8"),
        ("AUTH", "oidc"),
        ("APP_WD", "build"),
        ("SORT_KEYS", "name,created_at"),
        ("max_tokens", "auto"),
        ("S3_ACCESS_KEY", "shop"),
        ("privateKeySecret", "shop"),
        ("password", "<your password>"),
        ("url", "https://code.test/git-hooks/7d1f0c9ab34e56f8a90b12cd.tar"),
        ("site", "location / {\n  uwsgi_pass web;\n}"),
    ] {
        assert!(!looks_secret(key, &value.into()), "{key}: {value}");
    }
}

#[test]
fn a_secret_that_resembles_a_pointer_does_not() {
    for (key, value) in [
        ("password", "/word"),
        ("password", "<Xk29!pq>"),
        ("API_KEYS", "first,second"),
        ("existingAdminToken", "x1Y2z3x1Y2z3x1Y2z3x1"),
        ("S3_ACCESS_KEY", "X1Y2Z3X1Y2Z3X1Y2"),
        ("OTLP_HEADERS", "x-team=x1Y2z3x1Y2z3x1Y2z3x1"),
        ("password", "${A:${B:word}}"),
        ("existingPassword", "word"),
        ("AWS_SECRET_ACCESS_KEY", "/x1Y2z3x1Y2z3/x1Y2z3x1Y2z3x1Y2z3x1Y2z3x1"),
        (&deciding_key("secrets", "mail"), "word"),
        (&deciding_key("password", "value"), "word"),
        ("data", "oauth:\n  client-secret: 482619\n"),
        ("data", "<server><password>word</password></server>"),
        ("data", "port 6379\nrequirepass word\n"),
        ("data", "[\n  'password' => 'word',\n]"),
    ] {
        assert!(looks_secret(key, &value.into()), "{key}: {value}");
    }
}

#[test]
fn a_finding_in_a_file_is_its_line() {
    let file = json!("host: db\n  password: first\ntoken: second\n");
    assert_eq!(find("data", &file), ["password: first", "token: second"]);
}

#[test]
fn a_url_is_a_secret_only_with_a_password() {
    for (url, expected) in [
        ("postgres://shop:hunter2@db:5432/shop", true),
        ("redis://:hunter2@cache", true),
        ("postgres://shop@db:5432/shop", false),
        ("postgres://shop:${PASSWORD}@db/shop", false),
        ("https://example.org:8443/@ann", false),
    ] {
        assert_eq!(looks_secret("DATABASE_URL", &url.into()), expected, "{url}");
    }
}

#[test]
fn the_guess_looks_into_texts_and_past_suffixes() {
    for (key, value, expected) in [
        ("data", json!("db:\n  user: shop\n  password: first\n"), true),
        ("data", json!("smtp.host=mx\nsmtp.password = second"), true),
        ("data", json!("export API_TOKEN='abc'"), true),
        ("data", json!(r#"{"db":{"password":"x"}}"#), true),
        ("data", json!("a: https://a.test/\nb: amqp://shop:word@mq/"), true),
        ("data", json!("password: 12345678"), true),
        ("dsn", json!("host=db user=shop password=x dbname=shop"), true),
        ("dsn", json!("shop:word@tcp(db:3306)/shop"), true),
        ("dsn", json!("Server=db; User Id=sa; Password=$x"), true),
        ("cmd", json!("mysql -uroot --password=x"), true),
        ("JAVA_OPTS", json!("-Xmx1g -Ddb.password=x"), true),
        ("env", json!([{"name": "DB_PASSWORD", "value": "x"}]), true),
        (&deciding_key("password", "prod"), json!("x"), true),
        (&deciding_key("passwords", "alice"), json!("x"), true),
        (&deciding_key("password", "policy"), json!("x"), false),
        ("dsn", json!("shop@tcp(db:3306)/shop"), false),
        ("cmd", json!("mysql --password=$WORD --password-file=/etc/word --user=x"), false),
        ("env", json!([{"name": "DB_HOST", "value": "x"}, {"name": "DB_PASSWORD"}]), false),
        ("db.password.0", json!("x"), true),
        ("DB_PASSWORD_PROD", json!("x"), true),
        ("apiTokenStaging2", json!("x"), true),
        ("password", json!(12_345_678), true),
        ("data", json!("password: ${WEB_PASSWORD}\ntoken: '{{ token }}'"), false),
        ("data", json!("# password: example\npassword:\nsecret: true"), false),
        ("data", json!("password_file: /etc/word\ntoken: 3600"), false),
        ("data", json!("secret://vault/shop"), false),
        ("motd", json!("Forgot your password: call us"), false),
        ("token", json!(3600), false),
        ("password_min_length", json!(8), false),
        ("stage", json!("prod"), false),
    ] {
        assert_eq!(looks_secret(key, &value), expected, "{key}: {value}");
    }
}

#[test]
fn a_secret_is_known_by_its_key_or_its_form() {
    let pem = "-----BEGIN EC PRIVATE KEY-----\nAA==\n-----END EC PRIVATE KEY-----";
    for (key, value, expected) in [
        ("DB_Password", json!("x"), true),
        ("passwd", json!("x"), true),
        ("clientSecret", json!("x"), true),
        ("api-key", json!("x"), true),
        ("ssh_private_key", json!("x"), true),
        ("token", json!(["x"]), true),
        ("users", json!([{"name": "a", "password": "x"}]), true),
        ("blob", json!(pem), true),
        ("blob", json!(pem.replace("EC PRIVATE", "PUBLIC")), false),
        ("password", json!(""), false),
        ("password", json!(true), false),
        ("password", json!({"secret": "sha256:00"}), false),
        ("password_file", json!("/etc/x"), false),
        ("DB_PASS", json!("x"), true),
        ("dbPwd", json!("x"), true),
        ("SECRET_KEY_BASE", json!("x"), true),
        ("awsSecretKey", json!("x"), true),
        ("S3_SECRET_ACCESS_KEY", json!("x"), true),
        ("APP_KEY", json!("x"), true),
        ("DB_PW", json!("x"), true),
        ("url", json!("jdbc:mysql://h/d?user=a&password=b"), true),
        ("password", json!("${MYSQL_PASS}"), false),
        ("secretary", json!("x"), false),
        ("cache_bypass", json!("x"), false),
        ("key", json!("x"), false),
        ("MAPS_KEY", json!("7d1f0c9ab34e56f8a90b12cd"), true),
        ("cache_key", json!("orders-by-customer-2027"), false),
        ("publicKey", json!("7d1f0c9ab34e56f8a90b12cd"), false),
        ("secretName", json!("shop-tls"), false),
        ("REDIS_PASSWORD", json!("null"), false),
        ("TOKEN", json!("3600"), false),
        ("secretKey", json!("4070200000000009"), true),
        ("password", json!("$tr0ng"), true),
    ] {
        assert_eq!(looks_secret(key, &value), expected, "{key}: {value}");
    }
}

#[test]
fn a_prefix_in_the_midst_of_binary_data_is_no_token() {
    let token = format!("AIza{}", "Sy7Q".repeat(9));
    let data = "q3Z+".repeat(300);
    assert!(super::forms::has_vendors_token(&format!("https://maps.test/{token}")));
    assert!(!super::forms::has_vendors_token(&format!("{data}/{token}+{data}")));
}
