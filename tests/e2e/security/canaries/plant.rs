//! Plants a unique canary secret in every input that a client controls.

use super::REASON;
use serde_json::{Value, json};
use tiebeam_proto::time::Time;
use tiebeam_tests::{Login, Reply, TestNode};
use tiebeamd::local::ca;
use tiebeamd::local::keys::ca_files;
use tiebeamd::local::node_identity::NodeIdentity;
use tiebeamd::local::secret_wrapper::Secret;

/// The planted secrets and the responses to the requests that carried them.
pub(super) struct PlantedSecrets {
    /// Pairs of the input's description and the string to search for.
    pub(super) secrets: Vec<(&'static str, String)>,
    /// Responses that must contain no secret. Excludes responses that issue a secret.
    pub(super) answers: Vec<(String, Vec<u8>)>,
}

/// Returns a unique string.
fn canary(place: &str) -> String {
    format!("canary-{place}-{:x}", super::super::principals::now_us())
}

impl PlantedSecrets {
    pub(super) fn plant(node: &TestNode) -> PlantedSecrets {
        let mut planted = PlantedSecrets { secrets: Vec::new(), answers: Vec::new() };
        planted.secrets.push(("the password of admin", node.password.clone()));
        planted.plant_in_passwords(node);
        planted.plant_in_commands(node);
        planted.plant_in_invalid_input(node);
        planted.plant_in_headers(node);
        planted.plant_in_config(node);
        planted.plant_in_credentials(node);
        planted.plant_in_feeds_and_volumes(node);
        planted.plant_in_certificate(node);
        planted.plant_in_logins(node);
        planted
    }

    fn new_secret(&mut self, place: &'static str) -> String {
        let text = canary(&place.replace(' ', "-"));
        self.secrets.push((place, text.clone()));
        text
    }

    fn record_reply(&mut self, name: &str, reply: &Reply) {
        self.answers.push((name.to_owned(), reply.body.clone()));
    }

    /// Calls a method as `admin` and records the response, which must not echo any secret.
    fn call(&mut self, node: &TestNode, name: &str, method: &str, params: Value) -> Value {
        let body = json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params});
        let reply =
            node.connect().request("POST", "/", &node.admin(), &[], body.to_string().as_bytes());
        let reply = reply.expect("an answer");
        self.record_reply(name, &reply);
        reply.json()
    }

    fn job(&mut self, node: &TestNode, job: &str, params: Value) -> Value {
        let call = json!([job, {"params": params, "reason": REASON}]);
        self.call(node, job, "job_exec", call)
    }

    fn plant_in_passwords(&mut self, node: &TestNode) {
        let user = |password: String, id: u32| {
            json!({"username": "canary_user", "userid": id, "group": "exausers",
                   "password": password})
        };
        let password = self.new_secret("password");
        let made = self.job(node, "user_create", user(password.clone(), 3001));
        assert_eq!(made["result"]["result_code"], 0, "{made}");
        let password = self.new_secret("password of a failing job");
        let failed = self.job(node, "user_create", user(password, 3002));
        assert_eq!(failed["result"]["result_code"], 1, "{failed}");
        let password = self.new_secret("new password");
        let changed =
            self.job(node, "user_passwd", json!({"username": "canary_user", "password": password}));
        assert_eq!(changed["result"]["result_code"], 0, "{changed}");
        // A generated one-time secret is returned once to the caller and never appears in a record.
        let params = json!({"username": "canary_later", "userid": 3003, "group": "exausers"});
        let made = node.output("user_create", params);
        let one_time = made["one_time_secret"].as_str().expect("a secret").to_owned();
        self.secrets.push(("one-time secret", one_time));
    }

    fn plant_in_commands(&mut self, node: &TestNode) {
        for (program, code) in [("/bin/true", 0), ("/bin/false", 1), ("/bin/not-allowed", 1)] {
            let stdin = self.new_secret("stdin");
            let env = self.new_secret("env");
            let params = json!({"argv": [program], "stdin": stdin, "env": {"CANARY": env}});
            let ran = self.job(node, "command_run", params);
            assert_eq!(ran["result"]["result_code"], code, "{program}: {ran}");
        }
    }

    /// Plants secrets in unknown parameters, values of the wrong type and malformed requests.
    fn plant_in_invalid_input(&mut self, node: &TestNode) {
        let value = self.new_secret("unknown parameter");
        self.job(node, "node_list", json!({"password": value}));
        let value = self.new_secret("wrong type");
        self.job(node, "config_wait", json!({"revision": value}));
        let value = self.new_secret("wrong type in a list");
        self.job(node, "command_run", json!({"argv": [["/bin/true", value]]}));
        let value = self.new_secret("a password of the wrong type");
        let params =
            json!({"username": "x", "userid": 1, "group": "exausers", "password": [value]});
        self.job(node, "user_create", params);
        let value = self.new_secret("stdin of the wrong type");
        self.job(node, "command_run", json!({"argv": ["/bin/true"], "stdin": {"a": value}}));
        let value = self.new_secret("env of the wrong type");
        self.job(node, "command_run", json!({"argv": ["/bin/true"], "env": {"A": [value]}}));
        let value = self.new_secret("a wrong kwarg");
        self.call(node, "kwarg", "job_exec", json!(["node_list", {"dry_run": value}]));
        let value = self.new_secret("an unknown kwarg");
        self.call(node, "kwarg", "job_exec", json!(["node_list", {"password": value}]));
        let value = self.new_secret("a wrong argument");
        self.call(node, "argument", "job_wait", json!(["11.1", value]));
        let value = self.new_secret("an unknown argument");
        self.call(node, "argument", "job_wait", json!({"password": value}));
        let value = self.new_secret("a wrong filter");
        self.call(node, "filter", "job_history", json!([{"limit": value}]));
        let value = self.new_secret("malformed json");
        let body = format!("{{\"jsonrpc\": \"2.0\", \"password\": \"{value}\", ]");
        let reply = node.connect().request("POST", "/", &node.admin(), &[], body.as_bytes());
        self.record_reply("malformed JSON", &reply.expect("an answer"));
        let value = self.new_secret("malformed xml");
        let body = format!("<methodCall><methodName>x</methodName><{value}></methodCall>");
        let reply = node.connect().request("POST", "/", &node.admin(), &[], body.as_bytes());
        // The error may echo the element's name to the caller, but the name is not stored.
        reply.expect("an answer");
        // Unknown names are echoed, shortened, to the caller and must appear nowhere else.
        for (place, method, params) in [
            ("job name", "job_exec", json!([self.new_secret("job name")])),
            ("job id", "job_info", json!([self.new_secret("job id")])),
        ] {
            let answer = node.call(&node.admin(), method, params);
            assert!(answer.is_err(), "{place}");
        }
        let method = self.new_secret("method name");
        assert!(node.call(&node.admin(), &method, json!([])).is_err());
    }

    fn plant_in_headers(&mut self, node: &TestNode) {
        let foreign = self.new_secret("a header");
        let cookie = self.new_secret("a cookie");
        let query = self.new_secret("a query");
        let beyond = self.new_secret("beyond 256 bytes");
        let agent = format!("{}{beyond}", "a".repeat(256));
        let headers = [
            ("X-Foo", foreign.as_str()),
            ("Cookie", cookie.as_str()),
            ("User-Agent", agent.as_str()),
        ];
        let call =
            json!({"jsonrpc": "2.0", "id": 1, "method": "job_exec", "params": ["node_list"]});
        let path = format!("/rpc2?token={query}");
        let reply = node.connect().request(
            "POST",
            &path,
            &node.admin(),
            &headers,
            call.to_string().as_bytes(),
        );
        let reply = reply.expect("an answer");
        assert_eq!(reply.json()["result"]["result_code"], 0, "{}", reply.text());
        self.record_reply("headers", &reply);
        let path =
            format!("/api/v1/reboot?h=a&password={}", self.new_secret("the query of an act"));
        let reply = node.connect().request("POST", &path, &node.admin(), &[], b"");
        self.record_reply("an act", &reply.expect("an answer"));
        let path = self.new_secret("a path");
        let reply = node.get(&Login::None, &format!("/{path}"));
        self.record_reply("path", &reply);
        // People paste passwords into the user name field. So the name of a failed login is
        // recorded only if it is a syntactically valid user name.
        let user = self.new_secret("A pasted one");
        let password = self.new_secret("a wrong password");
        let reply =
            node.connect().request("POST", "/", &Login::basic(&user, &password), &[], b"{}");
        self.record_reply("wrong login", &reply.expect("an answer"));
        let token = format!("tb1.1.{}.x", self.new_secret("a forged token"));
        let reply = node.connect().request("POST", "/", &Login::Bearer(token), &[], b"{}");
        self.record_reply("forged token", &reply.expect("an answer"));
    }

    fn plant_in_config(&mut self, node: &TestNode) {
        let schema = json!({"type": "object", "properties": {
            "port": {"type": "integer"}, "key": {"type": "string", "secret": true}}});
        let set = self.job(node, "config_schema_set", json!({"path": "app/web", "schema": schema}));
        assert_eq!(set["result"]["result_code"], 0, "{set}");
        let value = self.new_secret("a secret value");
        let set = self.job(node, "config_set", json!({"path": "app/web/key", "value": value}));
        assert_eq!(set["result"]["result_code"], 0, "{set}");
        let value = self.new_secret("a merged secret");
        let merge = json!({"path": "app/web", "value": {"port": 1, "key": value}});
        let set = self.job(node, "config_merge", merge);
        assert_eq!(set["result"]["result_code"], 0, "{set}");
        let value = self.new_secret("a secret in a map");
        let map = json!({"path": "app/web", "value": {"port": 2, "key": value}});
        let set = self.job(node, "config_set", map);
        assert_eq!(set["result"]["result_code"], 0, "{set}");
        let value = self.new_secret("a secret from above");
        let map = json!({"path": "app", "value": {"web": {"port": 3, "key": value}}});
        let set = self.job(node, "config_set", map);
        assert_eq!(set["result"]["result_code"], 0, "{set}");
        let value = self.new_secret("a secret that does not fit");
        let port = json!({"path": "app/web", "value": {"port": "none", "key": value}});
        let set = self.job(node, "config_set", port);
        assert_eq!(set["result"]["result_code"], 2, "{set}");
        let value = self.new_secret("a secret of a dry run");
        let params = json!({"path": "app/web/key", "value": value});
        let call = json!(["config_set", {"params": params, "dry_run": true}]);
        self.call(node, "dry run", "job_exec", call);
        let revision = set["result"]["result_revision"].as_u64().unwrap_or(3);
        self.job(node, "config_diff", json!({"from": 1}));
        self.job(node, "config_rollback", json!({"revision": revision, "path": "app/web"}));
    }

    fn plant_in_feeds_and_volumes(&mut self, node: &TestNode) {
        // No job passes the filter, so the feed sends nothing.
        let hook = format!("https://{}/{}", node.address, self.new_secret("the address of a chat"));
        let feed = json!({"name": "ops", "as": "slack", "to": hook, "what": {"users": ["nobody"]}});
        let volume = json!({"vol_type": "s3", "url": "https://s3.example/fw", "username": "key",
                            "password": self.new_secret("the key of a bucket")});
        for (name, params) in
            [("feed_set", feed), ("remote_volume_add", volume), ("feed_list", json!({}))]
        {
            let done = self.job(node, name, params);
            assert_eq!(done["result"]["result_code"], 0, "{done}");
        }
        let refused =
            json!({"name": "ops", "secret": self.new_secret("a refused key of a webhook")});
        self.job(node, "feed_set", refused);
    }

    fn plant_in_credentials(&mut self, node: &TestNode) {
        let credential = |secret: Value| json!({"name": "bmc-a", "user": "ops", "secret": secret});
        for place in ["a credential", "a replaced credential"] {
            let params = credential(json!(self.new_secret(place)));
            let set = self.job(node, "credential_set", params);
            assert_eq!(set["result"]["result_code"], 0, "{set}");
        }
        let params = credential(json!([self.new_secret("a credential of the wrong type")]));
        self.job(node, "credential_set", params);
        let mut params = credential(json!(self.new_secret("a credential too long for IPMI")));
        params["ipmi"] = json!(true);
        self.job(node, "credential_set", params);
        let params = credential(json!(self.new_secret("a credential of a dry run")));
        let call = json!(["credential_set", {"params": params, "dry_run": true}]);
        self.call(node, "dry run", "job_exec", call);
    }

    fn plant_in_certificate(&mut self, node: &TestNode) {
        let key = rcgen::KeyPair::generate().expect("a key");
        let pem = key.serialize_pem();
        let line = pem.lines().nth(1).expect("a line of base64").to_owned();
        self.secrets.push(("a private key", line));
        let authority = ca_files::issuer(&node.data, &Default::default()).map(|(_, issuer)| issuer);
        let identity = NodeIdentity::read(&node.data).expect("the node's identity");
        let hosts = [node.address.ip().to_string()];
        let now = Time(super::super::principals::now_us());
        let public = ca::derive_public_key(&Secret::new(pem.clone())).expect("a public key");
        let cert = authority
            .expect("an authority")
            .issue_node_certificate(&public, &identity, &hosts, now);
        let cert = cert.expect("a certificate");
        let update = json!({"key": pem, "cert": cert});
        let set = self.job(node, "cert_update", update);
        assert_eq!(set["result"]["result_code"], 0, "{set}");
        let other = rcgen::KeyPair::generate().expect("a key").serialize_pem();
        let line = other.lines().nth(1).expect("a line of base64").to_owned();
        self.secrets.push(("a private key that does not fit", line));
        let set = self.job(node, "cert_update", json!({"key": other, "cert": cert}));
        assert_eq!(set["result"]["result_code"], 1, "{set}");
        let value = self.new_secret("no private key at all");
        self.job(node, "cert_update", json!({"key": value, "cert": cert}));
    }

    fn plant_in_logins(&mut self, node: &TestNode) {
        let params = json!(["admin", node.password, 3600]);
        let made = node.call(&Login::None, "user_login", params).expect("a token");
        let token = made["token"].as_str().expect("a text").to_owned();
        let mac = token.rsplit('.').next().expect("a mac").to_owned();
        self.secrets.push(("a token", token.clone()));
        self.secrets.push(("the mac of a token", mac));
        let login = Login::Bearer(token.clone());
        node.exec_as(&login, "node_list", json!({}));
        assert_eq!(node.call(&login, "user_logout", json!([token])), Ok(json!(true)));
        let value = self.new_secret("a password of user_login");
        let body = json!({"jsonrpc": "2.0", "id": 1, "method": "user_login",
                          "params": ["admin", value]});
        let reply =
            node.connect().request("POST", "/", &Login::None, &[], body.to_string().as_bytes());
        self.record_reply("user_login", &reply.expect("an answer"));
        let secret = self.new_secret("a wrong one-time secret");
        let password = self.new_secret("its new one");
        let body = json!({"jsonrpc": "2.0", "id": 1, "method": "user_init",
                          "params": ["canary_later", secret, password]});
        let reply =
            node.connect().request("POST", "/", &Login::None, &[], body.to_string().as_bytes());
        self.record_reply("user_init", &reply.expect("an answer"));
    }
}
