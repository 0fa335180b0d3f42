//! Users with awkward passwords log in with common HTTP clients, each used in its standard way.
//!
//! Each client is a script in the directory `passwords`. The script gets the node's URL, the CA
//! file and a JSON file of `[user, password]` pairs, runs a job as each user, and prints one line
//! per user.

use serde_json::json;
use tiebeam_tests::program::command;
use tiebeam_tests::{Options, TestNode, need, run};

/// Returns the users and their passwords. Each user name describes the password's peculiarity.
fn logins() -> [(&'static str, String); 13] {
    // Long enough to exceed the default line length of Base64 encoders.
    let long = "ten-chars-".repeat(20);
    [
        ("umlauts", "Käse-Größe-26"),
        ("colon", "one:two:26"),
        ("percent", "100%25-sure"),
        ("at_sign", "me@home@26"),
        ("quotes", r#"it's-"quoted"-26"#),
        ("spaces", " two  spaces 26 "),
        ("long", long.as_str()),
        ("backslash", r"back\new\26\"),
        ("hash", "number#26"),
        ("markup", "<b>&amp;26"),
        ("plus_and_slash", "a+b/c=26"),
        ("beyond_latin_1", "пароль-密码-26"),
        ("exclamation", "!$HOME-26"),
    ]
    .map(|(user, password)| (user, password.to_owned()))
}

/// Starts a node, creates the users, and asserts that the script can log in as each of them.
#[track_caller]
fn assert_logins(interpreter: &[&str], script: &str) {
    let node = TestNode::start(Options::default());
    let logins = logins();
    for (userid, (user, password)) in (1001..).zip(&logins) {
        let user = json!({"username": user, "userid": userid, "group": "exaadm",
                          "password": password});
        node.output("user_create", user);
    }
    let logins_file = node.folder.join("logins.json");
    std::fs::write(&logins_file, json!(logins).to_string()).expect("a file in the test's folder");

    let [program, arguments @ ..] = interpreter else { panic!("{script}: no interpreter") };
    let mut command = command(program, arguments);
    command.arg(format!("{}/e2e/passwords/{script}", env!("CARGO_MANIFEST_DIR")));
    let ended = run(command.arg(&node.url).arg(&node.ca_file).arg(&logins_file), "");
    let expected: String = logins.iter().map(|(user, _)| format!("ok {user}\n")).collect();
    assert_eq!(ended.out, expected, "{script} ended with {}:\n{}", ended.code, ended.err);
}

/// Runs a client from PyPI.
#[track_caller]
fn assert_pypi_logins(group: &str, script: &str) {
    let python = tiebeam_tests::prerequisites::prepared_python();
    if need(group, &[&python, "-c", "import httpx, requests"]) {
        assert_logins(&[&python], script);
    }
}

#[test]
fn python_xmlrpc_client_logs_in_with_special_characters() {
    if need("stock xmlrpc.client", &["python3", "-c", "import ssl, xmlrpc.client"]) {
        assert_logins(&["python3"], "xmlrpc_client.py");
    }
}

#[test]
fn python_requests_logs_in_with_special_characters() {
    assert_pypi_logins("python requests", "requests_auth.py");
}

#[test]
fn perl_lwp_logs_in_with_special_characters() {
    if need("perl LWP", &["perl", "-MJSON::PP", "-MLWP::Protocol::https", "-e1"]) {
        assert_logins(&["perl"], "lwp.pl");
    }
}

#[test]
fn curl_logs_in_with_special_characters() {
    if need("curl", &["curl", "--version"]) {
        assert_logins(&["bash"], "curl.sh");
    }
}

mod long {
    use super::*;

    #[test]
    fn php_streams_log_in_with_special_characters() {
        if need("php openssl", &["php", "-r", "exit(extension_loaded('openssl') ? 0 : 1);"]) {
            assert_logins(&["php"], "streams.php");
        }
    }

    #[test]
    fn python_httpx_logs_in_with_special_characters() {
        assert_pypi_logins("python httpx", "httpx_auth.py");
    }

    #[test]
    fn nodejs_https_logs_in_with_special_characters() {
        if need("node", &["node", "--version"]) {
            assert_logins(&["node"], "https_request.js");
        }
    }

    #[test]
    fn ruby_net_http_logs_in_with_special_characters() {
        if need("ruby Net::HTTP", &["ruby", "-rjson", "-rnet/https", "-e", "1"]) {
            assert_logins(&["ruby"], "net_http.rb");
        }
    }

    #[test]
    fn go_net_http_logs_in_with_special_characters() {
        if need("go", &["go", "version"]) {
            assert_logins(&["go", "run"], "net_http.go");
        }
    }

    #[test]
    fn java_http_client_logs_in_with_special_characters() {
        // Check for `javac`, because running a source file needs the compiler, which a JRE lacks.
        if need("java", &["javac", "-version"]) {
            assert_logins(&["java"], "HttpClientLogin.java");
        }
    }
}
