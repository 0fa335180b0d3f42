//! Tests with stock XML-RPC clients: Python's, and Debian's packages for Perl, Ruby and PHP. Each
//! runs a script from this directory against its own node.

use serde_json::json;
use tiebeam_tests::program::command;
use tiebeam_tests::{Options, TestNode, need, run};

/// Runs a script from this directory with the node's address, CA file and password as arguments.
fn run_script(interpreter: &str, script: &str) -> String {
    let node = TestNode::start(Options::default());
    // These clients can read integers wider than 32 bits but cannot send them.
    node.output("config_set", json!({"path": "app/wide", "value": (1_i64 << 53) + 1}));
    let path = format!("{}/e2e/{script}", env!("CARGO_MANIFEST_DIR"));
    let address = node.address.to_string();
    let mut command = command(interpreter, &[&path, &address]);
    command.arg(&node.ca_file).arg(&node.password);
    let ended = run(&mut command, "");
    assert_eq!(ended.code, 0, "{script} failed:\n{}{}", ended.out, ended.err);
    print!("{}", ended.out);
    ended.out
}

#[test]
fn python_stdlib_xmlrpc_client_works() {
    if need("stock xmlrpc.client", &["python3", "-c", "import ssl, xmlrpc.client"]) {
        let out = run_script("python3", "stock_xmlrpc.py");
        assert_eq!(out.lines().count(), 4, "one line for each path");
    }
}

#[test]
fn perl_rpc_xml_client_works() {
    if need("perl RPC::XML", &["perl", "-MRPC::XML::Client", "-MLWP::Protocol::https", "-e1"]) {
        run_script("perl", "stock_perl.pl");
    }
}

#[test]
fn ruby_xmlrpc_client_works() {
    if need("ruby XMLRPC", &["ruby", "-rxmlrpc/client", "-e", "1"]) {
        run_script("ruby", "stock_ruby.rb");
    }
}

#[test]
fn php_xmlrpc_client_works() {
    let probe = "exit(function_exists('xmlrpc_encode_request') ? 0 : 1);";
    if need("php xmlrpc", &["php", "-r", probe]) {
        run_script("php", "stock_php.php");
    }
}
