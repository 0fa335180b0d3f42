use super::*;

fn environment() -> ClientConnectionSettingSources {
    ClientConnectionSettingSources {
        variables: [("URL", "n1,n2"), ("CA", "/env/ca"), ("PASSWORD_FILE", "/env/pw")]
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into(),
        file: ClientConfigFile {
            url: vec!["n3".into()],
            user: Some("filed".into()),
            token_file: Some("/file/token".into()),
            ..ClientConfigFile::default()
        },
        other_ca: false,
        socket: Some(DEFAULT_SOCKET.into()),
    }
}

#[test]
fn flags_beat_variables_beat_the_file_beats_the_socket() {
    let options = Overrides { url: vec!["n0".into()], ..Overrides::default() };
    assert_eq!(resolve_target(&options, &environment()).unwrap().urls, ["n0"]);
    let found = resolve_target(&Overrides::default(), &environment()).unwrap();
    assert_eq!(found.urls, ["n1", "n2"]);
    assert_eq!(found.user.as_deref(), Some("filed"));
    assert_eq!((found.password_file, found.token_file), (Some("/env/pw".into()), None));
    let alice = Overrides { user: Some("alice".into()), ..Overrides::default() };
    let by_certificate = Overrides { cert: Some("c".into()), ..Overrides::default() };
    let filed = ClientConnectionSettingSources {
        variables: [("URL".into(), "n3".into())].into(),
        ..environment()
    };
    assert!(resolve_target(&Overrides::default(), &filed).unwrap().token_file.is_some());
    for other in [alice, by_certificate] {
        assert_eq!(resolve_target(&other, &filed).unwrap().token_file, None, "that is not theirs");
    }
    let mut bare = ClientConnectionSettingSources {
        socket: Some(DEFAULT_SOCKET.into()),
        ..ClientConnectionSettingSources::default()
    };
    assert_eq!(
        resolve_target(&Overrides::default(), &bare).unwrap().socket,
        Some(DEFAULT_SOCKET.into())
    );
    bare.socket = None;
    assert!(matches!(resolve_target(&Overrides::default(), &bare), Err(Error::NoAddress)));
}

/// Resolves the target for `url` against a client file that has a login and a certificate.
fn target_for(url: &str, user: Option<&str>, other_ca: bool) -> ClusterConnectionTarget {
    let cert = Some("/file/cert".into());
    let key = Some("/file/key".into());
    let members = vec!["10.0.0.4:20003".into()];
    let file = ClientConfigFile { members, cert, key, ..environment().file };
    let env = ClientConnectionSettingSources {
        file,
        other_ca,
        ..ClientConnectionSettingSources::default()
    };
    let user = user.map(str::to_owned);
    resolve_target(&Overrides { url: vec![url.into()], user, ..Overrides::default() }, &env)
        .unwrap()
}

#[test]
fn login_is_bound_to_its_cluster() {
    for url in ["n3", "https://n3:20003/", "10.0.0.4"] {
        let own = target_for(url, None, false);
        assert!(own.token_file.is_some() && own.certificate.is_some(), "{url}");
        assert_eq!(own.login_cluster, None);
    }
    for (url, other_ca) in [("n9", false), ("n3:443", false), ("n3", true)] {
        let foreign = target_for(url, None, other_ca);
        assert_eq!((foreign.token_file, foreign.certificate), (None, None), "{url}");
        assert_eq!(foreign.login_cluster.as_deref(), Some("n3"));
    }
}

#[test]
fn login_falls_back_to_other_nodes() {
    let members = ["10.0.0.3:20003", "https://n3:20003", "10.0.0.4:20003"].map(str::to_owned);
    let file = ClientConfigFile { members: members.into(), ..environment().file };
    let env = ClientConnectionSettingSources { file, ..ClientConnectionSettingSources::default() };
    let found = resolve_target(&Overrides::default(), &env).unwrap();
    assert_eq!(found.urls, ["n3", "10.0.0.3:20003", "10.0.0.4:20003"]);
    assert!(found.token_file.is_some());
}

#[test]
fn cluster_matches_by_any_node_or_host_name() {
    let members = vec!["127.0.0.1:20003".into(), "[::1]:20003".into()];
    let mut file = ClientConfigFile { members, ..environment().file };
    let [new, name] = ["10.0.0.9", "localhost"].map(str::to_owned);
    assert!(!file.matches_cluster(std::slice::from_ref(&new)), "it was added after the login");
    assert!(file.matches_cluster(&[new, "n3".to_owned()]));
    file.add_host_aliases(&["localhost:7".to_owned(), name.clone()]);
    assert_eq!(file.members[2..], [name]);
}

#[test]
fn stored_certificate_is_not_used_for_another_user() {
    assert!(!target_for("n3", Some("filed"), false).foreign_cert);
    assert!(target_for("n3", Some("alice"), false).foreign_cert);
}
