//! Reading the settings: defaults, then the file, then the environment, then flags.
//!
//! An unknown key is reported with its line and column, and an unknown `TIEBEAMD_` variable with
//! its name. A file that others can change is refused, because it controls which programs may be
//! started. This module never panics.

use super::{
    CommandExecutionSettings, FILE, NodeSettings,
    key_table::{KEYS, NodeSettingDeclaration, NodeSettingSyntax},
};
use serde_json::Value;
use std::net::SocketAddr;
use std::{
    ffi::OsString,
    fs::File,
    io::{self, Read},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};
use tiebeam_proto::yaml::{self, Content, Node, YamlError};

/// The prefix of the environment variables.
pub const PREFIX: &str = "TIEBEAMD_";
/// The variable that `tiebeamd dev` sets for the nodes of its local development cluster. It selects
/// other defaults for the settings sections `exec` and `disk`.
pub const DEV: &str = "TIEBEAMD_DEV";
/// systemd sets this variable for a unit with `CacheDirectory=`.
const CACHE_DIRECTORY: &str = "CACHE_DIRECTORY";
/// The size limit of the settings file. The generated file with all its comments is smaller than 8
/// KiB.
const FILE_BYTES_MAX: u64 = 256 << 10;

/// The settings cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// The file could not be read.
    #[error("cannot read {}", path.display())]
    Read {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// Users other than the daemon's user and root can change the file.
    #[error("{} can be changed by others (uid {uid}, mode {mode:04o}): chmod 600", path.display())]
    WritableByOthers {
        path: PathBuf,
        /// The uid of the file's owner.
        uid: u32,
        mode: u32,
    },
    /// The file is not a settings file.
    #[error("{}:{line}:{column}: {reason}", path.display())]
    Parse {
        path: PathBuf,
        /// The line, starting at 1.
        line: usize,
        /// The column, starting at 1.
        column: usize,
        reason: String,
    },
    /// An environment variable begins with `TIEBEAMD_` but names no setting.
    #[error("the environment variable {0} names no setting")]
    UnknownVariable(String),
    /// A flag names no setting.
    #[error("there is no setting `{0}`")]
    UnknownKey(String),
    /// The value of an environment variable or flag is invalid.
    #[error("{from}: {reason}")]
    Override {
        /// The name of the environment variable, or the settings key that the flag sets.
        from: String,
        reason: String,
    },
    /// A setting has an invalid value.
    #[error("`{key}` cannot be used: {reason}")]
    Value { key: &'static str, reason: &'static str },
    #[error("`{0}` and `{1}` use the same port: change one of them")]
    SamePort(&'static str, &'static str),
    /// The setting is reserved for a later version.
    #[error("`{0}` is not in this version")]
    NotInThisVersion(&'static str),
}

impl NodeSettings {
    /// Checks a file by itself, without the environment and the flags. For a file outside a data
    /// directory, it returns what would be wrong in the default one.
    ///
    /// # Errors
    /// The first error in the file.
    pub fn check_file(path: &Path) -> Result<Option<SettingsError>, SettingsError> {
        let unreadable = |source| SettingsError::Read { path: path.to_owned(), source };
        let text = read_settings_file(path, File::open(path).map_err(unreadable)?)?;
        let settings = parse_settings(path, &text)?;
        settings.validate()?;
        settings.check_listeners()?;
        let whole = std::path::absolute(path).map_err(unreadable)?;
        match whole.parent().filter(|it| it.join(crate::local::node_identity::FILE).exists()) {
            Some(data) => settings.check_files_folder(data).map(|()| None),
            None => Ok(settings.check_files_folder(Path::new("/var/lib/tiebeam")).err()),
        }
    }

    fn check_files_folder(&self, data: &Path) -> Result<(), SettingsError> {
        if self.files.folder.as_ref().is_some_and(|folder| folder.starts_with(data)) {
            let reason = "it must be outside the data directory, which other users cannot enter";
            return Err(SettingsError::Value { key: "files.folder", reason });
        }
        Ok(())
    }

    fn check_listeners(&self) -> Result<(), SettingsError> {
        let others = [
            ("metrics.listen", self.metrics.listen),
            ("images.listen", self.images.listen),
            ("files.listen", self.files.listen),
        ];
        // On Linux, `[::]` also takes the port of every IPv4 address.
        let covers = |one: SocketAddr, other: SocketAddr| {
            let is_wildcard = one.ip().is_unspecified() && (one.is_ipv6() || other.is_ipv4());
            one.port() != 0 && one.port() == other.port() && (one == other || is_wildcard)
        };
        let mut taken = vec![("listen", self.listen)];
        for (key, address) in others.into_iter().filter_map(|(key, it)| Some((key, it?))) {
            if let Some((other, _)) =
                taken.iter().find(|(_, it)| covers(*it, address) || covers(address, *it))
            {
                return Err(SettingsError::SamePort(key, other));
            }
            taken.push((key, address));
        }
        Ok(())
    }

    /// Loads the settings of a data directory. Without a file, the defaults apply.
    ///
    /// `environment` is usually [`std::env::vars_os`]; only `TIEBEAMD_…` is looked at. `flags` are
    /// pairs of key (`rpc.on_follower`) and value.
    ///
    /// # Errors
    /// The first error in the file, the environment, the flags or the merged result.
    pub fn load(
        data: &Path,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
        flags: &[(&str, String)],
    ) -> Result<NodeSettings, SettingsError> {
        let path = data.join(FILE);
        let text = match File::open(&path) {
            Ok(file) => read_settings_file(&path, file)?,
            Err(e) if e.kind() == io::ErrorKind::NotFound => String::new(),
            Err(source) => return Err(SettingsError::Read { path, source }),
        };
        let mut settings = parse_settings(&path, &text)?;
        let mut environment = Vec::from_iter(environment);
        // `DEV` comes first, so that the other variables override its defaults.
        environment.sort_by_key(|(name, _)| name != DEV);
        for (name, value) in environment {
            if name == CACHE_DIRECTORY {
                let first = std::env::split_paths(&value).next().filter(|path| path.is_absolute());
                settings.files.folder = settings.files.folder.or(first);
                continue;
            }
            if name == DEV {
                if !has_section(&text, "exec") {
                    settings.exec = CommandExecutionSettings::dev_defaults();
                }
                // With a server's limits, a workstation with gigabytes free would refuse jobs.
                if !has_section(&text, "disk") {
                    settings.disk.free_bytes_min.0 = 16 << 20;
                    settings.disk.reserve_bytes.0 = 0;
                }
                continue;
            }
            let Some(name) = name.to_str().filter(|name| name.starts_with(PREFIX)) else {
                continue;
            };
            let key = KEYS.iter().find(|key| key.env_var() == name);
            let key = key.ok_or_else(|| SettingsError::UnknownVariable(name.to_owned()))?;
            let value = value.to_str().ok_or_else(|| not_utf8_error(name))?;
            settings = settings.with_override(key, value, name)?;
        }
        for (path, value) in flags {
            let key = KEYS.iter().find(|key| key.path == *path);
            let key = key.ok_or_else(|| SettingsError::UnknownKey((*path).to_owned()))?;
            settings = settings.with_override(key, value, path)?;
        }
        settings.validate()?;
        settings.check_files_folder(data)?;
        Ok(settings)
    }

    /// Returns a copy with one key overridden from a string. `from` names the source in errors.
    fn with_override(
        &self,
        key: &NodeSettingDeclaration,
        text: &str,
        from: &str,
    ) -> Result<NodeSettings, SettingsError> {
        let wrong = |reason: String| SettingsError::Override { from: from.to_owned(), reason };
        let mut json = serde_json::to_value(self).map_err(|e| wrong(e.to_string()))?;
        let value =
            parse_override_value(key.kind, text).map_err(|reason| wrong(reason.to_owned()))?;
        if let Some(slot) = json.pointer_mut(&key.json_pointer()) {
            *slot = value;
        }
        serde_json::from_value(json).map_err(|e| wrong(e.to_string()))
    }
}

/// Whether the YAML parses and has this top-level section.
fn has_section(text: &str, name: &str) -> bool {
    let Ok(Some(Node { content: Content::Map(sections), .. })) = yaml::read(text) else {
        return false;
    };
    sections.iter().any(|(section, _)| section.text == name)
}

fn not_utf8_error(name: &str) -> SettingsError {
    SettingsError::Override { from: name.to_owned(), reason: "it is not UTF-8".to_owned() }
}

fn parse_override_value(kind: NodeSettingSyntax, text: &str) -> Result<Value, &'static str> {
    Ok(match kind {
        NodeSettingSyntax::Text => Value::from(text),
        NodeSettingSyntax::Optional if text.is_empty() => Value::Null,
        NodeSettingSyntax::Optional => Value::from(text),
        NodeSettingSyntax::Bool => {
            Value::from(text.parse::<bool>().map_err(|_| "it is neither true nor false")?)
        }
        NodeSettingSyntax::Number => {
            Value::from(text.parse::<u64>().map_err(|_| "it is not a number")?)
        }
        NodeSettingSyntax::Map => {
            let entries = text.split(',').filter(|entry| !entry.is_empty());
            let pairs: Option<Value> = entries.map(|entry| entry.trim().split_once('=')).collect();
            pairs.ok_or("write NAME=VALUE, separated by commas")?
        }
        NodeSettingSyntax::List if text.is_empty() => Value::Array(Vec::new()),
        NodeSettingSyntax::List => text.split(',').map(|entry| Value::from(entry.trim())).collect(),
    })
}

fn read_settings_file(path: &Path, mut file: File) -> Result<String, SettingsError> {
    let failed = |source| SettingsError::Read { path: path.to_owned(), source };
    let metadata = file.metadata().map_err(failed)?;
    let uid = metadata.uid();
    let mode = metadata.mode() & 0o7777;
    let ours = uid == 0 || uid == rustix::process::geteuid().as_raw();
    if !ours || mode & 0o022 != 0 {
        return Err(SettingsError::WritableByOthers { path: path.to_owned(), uid, mode });
    }
    let mut text = String::new();
    let length =
        file.by_ref().take(FILE_BYTES_MAX + 1).read_to_string(&mut text).map_err(failed)?;
    if length as u64 > FILE_BYTES_MAX {
        return Err(failed(io::ErrorKind::FileTooLarge.into()));
    }
    Ok(text)
}

/// Parses the content of a settings file. `path` is used only in error messages.
///
/// # Errors
/// The content is not YAML, or has an unknown key, a duplicate key, or a value of the wrong type.
pub fn parse_settings(path: &Path, text: &str) -> Result<NodeSettings, SettingsError> {
    super::parse::parse(text).map_err(|YamlError { line, column, reason }| SettingsError::Parse {
        path: path.to_owned(),
        line,
        column,
        reason,
    })
}

#[cfg(test)]
mod tests {
    use super::{super::ByteSize, *};
    use std::os::unix::fs::PermissionsExt;
    use tiebeamd_store::durable_file;
    use tiebeamd_store::durable_file::scratch::ScratchFolder;

    type Pairs<'a> = &'a [(&'a str, &'a str)];

    fn load(file: &str, environment: Pairs, flags: Pairs) -> Result<NodeSettings, String> {
        let data = ScratchFolder::new();
        durable_file::create_new_file(&data.path().join(FILE), file.as_bytes(), 0o600)
            .expect("written");
        let environment = environment.iter().map(|(name, value)| ((*name).into(), (*value).into()));
        let flags: Vec<_> = flags.iter().map(|(key, value)| (*key, (*value).to_owned())).collect();
        NodeSettings::load(data.path(), environment, &flags).map_err(|e| e.to_string())
    }

    #[test]
    fn without_a_file_the_defaults_hold() {
        let data = ScratchFolder::new();
        let settings = NodeSettings::load(data.path(), [], &[]).expect("defaults");
        assert_eq!(settings, NodeSettings::default());
        assert_eq!(load("# nothing\n", &[], &[]), Ok(NodeSettings::default()));
    }

    #[test]
    fn dev_node_allows_harmless_programs_unless_exec_is_configured() {
        let dev = [(DEV, "1")];
        let tried = load("log: {level: warn}\n", &dev, &[]).expect("settings");
        assert!(tried.exec.enabled && tried.exec.allow.contains(&"/usr/bin/uptime".to_owned()));
        let own = load("exec: {allow: [/bin/true]}\n", &dev, &[]).expect("settings");
        assert_eq!((own.exec.enabled, own.exec.allow), (false, vec!["/bin/true".to_owned()]));
        assert!(!load("", &[], &[]).expect("settings").exec.enabled);
    }

    #[test]
    fn flags_win_over_the_environment_and_that_over_the_file() {
        let file = "log: {level: debug}\nexec:\n  allow: [/bin/a]\n  enabled: true\n";
        let environment = [
            ("TIEBEAMD_LOG_LEVEL", "warn"),
            ("TIEBEAMD_EXEC_ALLOW", "/bin/b, /bin/c"),
            ("PATH", "/bin"),
        ];
        let settings = load(file, &environment, &[("log.level", "trace")]).expect("settings");
        assert_eq!(settings.log.level.name(), "trace");
        assert_eq!(settings.exec.allow, ["/bin/b", "/bin/c"]);
        assert!(settings.exec.enabled);
    }

    #[test]
    fn every_key_can_be_set_in_the_file_the_environment_and_by_flag() {
        let values = |key: &NodeSettingDeclaration| match key.path {
            "listen" => ("127.0.0.2:1", "\"127.0.0.2:1\""),
            "advertise" => ("n.example:2", "\"n.example:2\""),
            "rpc.on_follower" => ("forward", "forward"),
            "rpc.origins" => ("https://a,https://b", "[\"https://a\", \"https://b\"]"),
            "rpc.hosts" | "databases.libraries" => ("a,b", "[a, b]"),
            "metrics.listen" | "images.listen" | "images.advertise" | "files.listen" => {
                ("127.0.0.1:9", "\"127.0.0.1:9\"")
            }
            "images.folder" | "files.folder" | "databases.certificate" | "databases.key" => {
                ("/srv/a", "/srv/a")
            }
            "databases.disks" => ("a=/srv/a", "{a: /srv/a}"),
            "exec.allow" | "databases.programs" | "files.allow" => ("/bin/a", "[/bin/a]"),
            "exec.users" => ("a,root", "[a, root]"),
            "exec.plugins" => ("wiki,db2:root", "[wiki, 'db2:root']"),
            "log.level" => ("warn", "warn"),
            "log.format" => ("json", "json"),
            "unix_socket.group" => ("wheel", "wheel"),
            "peer.listen" => ("", "null"),
            "peer.addresses" => ("12=n12:7", "[\"12=n12:7\"]"),
            "safe_mode" | "exec.enabled" | "files.private_needs_master" => ("true", "true"),
            "rpc.stale_reads"
            | "unix_socket.remote_root"
            | "console.enabled"
            | "history.job_files" => ("false", "false"),
            "raft.heartbeat_ticks" => ("3", "3"),
            _ => match key.kind {
                NodeSettingSyntax::Number => ("47", "47"),
                _ => ("128MiB", "128MiB"),
            },
        };
        for key in KEYS {
            let (text, yaml) = values(key);
            let file = match key.path.split_once('.') {
                Some((section, name)) => format!("{section}:\n  {name}: {yaml}\n"),
                None => format!("{}: {yaml}\n", key.path),
            };
            let by_file = load(&file, &[], &[]).unwrap_or_else(|e| panic!("{}: {e}", key.path));
            let by_environment = load("", &[(&key.env_var(), text)], &[]);
            let by_flag = load("", &[], &[(key.path, text)]);
            assert_eq!(by_environment.as_ref(), Ok(&by_file), "{}", key.path);
            assert_eq!(by_flag.as_ref(), Ok(&by_file), "{}", key.path);
            let fixed = key.path == "peer.listen";
            assert_eq!(by_file == NodeSettings::default(), fixed, "{}", key.path);
        }
    }

    #[test]
    fn file_errors_report_line_and_column() {
        for (file, position, word) in [
            ("listen: \"127.0.0.1:1\"\nlisten2: 3\n", ":2:1: ", "listen2"),
            ("exec:\n  enabled: true\n  alow: []\n", ":3:3: ", "alow"),
            ("exec:\n  enabled: maybe\n", ":2:12: ", "true or false"),
            ("listen: 127.0.0.1\n", ":1:9: ", "socket address"),
            ("raft: {tick_ms: fast}\n", ":1:17: ", ""),
            ("log: {level: loud}\n", ":1:14: ", "loud"),
            ("log: {level: info}\nlog: {level: warn}\n", ":2:1: ", "log"),
            ("disk: {free_bytes_min: 1GB}\n", ":1:24: ", "GiB"),
            ("exec: [\n", ":", ""),
        ] {
            let error = load(file, &[], &[]).expect_err(file);
            assert!(error.contains(position) && error.contains(word), "{file}{error}");
        }
    }

    #[test]
    fn override_errors_name_the_variable_or_flag() {
        for (name, value, word) in [
            ("TIEBEAMD_LOG_LEVLE", "info", "TIEBEAMD_LOG_LEVLE"),
            ("TIEBEAMD_EXEC_ENABLED", "yes", "neither true nor false"),
            ("TIEBEAMD_RAFT_TICK_MS", "ten", "not a number"),
            ("TIEBEAMD_LISTEN", "here", "TIEBEAMD_LISTEN"),
            ("TIEBEAMD_RPC_ON_FOLLOWER", "backward", "TIEBEAMD_RPC_ON_FOLLOWER"),
            ("TIEBEAMD_PEER_LISTEN", "127.0.0.1:1", "not in this version"),
        ] {
            let error = load("", &[(name, value)], &[]).expect_err(name);
            assert!(error.contains(word), "{error}");
        }
        assert!(load("", &[], &[("log.colour", "x")]).is_err_and(|e| e.contains("log.colour")));
    }

    #[test]
    fn a_file_that_others_can_change_is_refused() {
        let data = ScratchFolder::new();
        let path = data.path().join(FILE);
        durable_file::create_new_file(&path, b"exec: {enabled: true}\n", 0o600).expect("written");
        for (mode, fine) in [(0o600, true), (0o644, true), (0o620, false), (0o602, false)] {
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).expect("chmod");
            assert_eq!(NodeSettings::load(data.path(), [], &[]).is_ok(), fine, "{mode:o}");
        }
    }

    #[test]
    fn sizes_can_be_digits_or_have_a_unit() {
        let settings = load("disk: {free_bytes_min: 1048576}\n", &[], &[]).expect("digits");
        assert_eq!(settings.disk.free_bytes_min, ByteSize(1 << 20));
    }
}
