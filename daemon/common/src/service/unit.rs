//! PURE: selects the settings of a systemd service that a command inherits.

/// Settings that supply variables and credentials.
const SECRET_KEYS: &[&str] = &[
    "Environment",
    "EnvironmentFile",
    "ImportCredential",
    "LoadCredential",
    "LoadCredentialEncrypted",
    "PassEnvironment",
    "SetCredential",
    "SetCredentialEncrypted",
    "UnsetEnvironment",
];

/// Settings that determine the owner of the process and of its files.
const USER_KEYS: &[&str] = &["Group", "SupplementaryGroups", "UMask", "User"];

/// Settings that limit what the process can reach. They are listed by name, because systemd-run
/// rejects the unknown ones that a unit file may contain.
const SANDBOX_KEYS: &[&str] = &[
    "AmbientCapabilities",
    "BindPaths",
    "BindReadOnlyPaths",
    "CacheDirectory",
    "CacheDirectoryMode",
    "CapabilityBoundingSet",
    "DeviceAllow",
    "DevicePolicy",
    "IPAddressAllow",
    "IPAddressDeny",
    "InaccessiblePaths",
    "KeyringMode",
    "LimitNOFILE",
    "LockPersonality",
    "MemoryDenyWriteExecute",
    "MemoryMax",
    "NetworkNamespacePath",
    "NoNewPrivileges",
    "PrivateDevices",
    "PrivateIPC",
    "PrivateTmp",
    "PrivateUsers",
    "ProcSubset",
    "ProtectClock",
    "ProtectControlGroups",
    "ProtectHome",
    "ProtectHostname",
    "ProtectKernelLogs",
    "ProtectKernelModules",
    "ProtectKernelTunables",
    "ProtectProc",
    "ProtectSystem",
    "ReadOnlyPaths",
    "ReadWriteDirectories",
    "ReadWritePaths",
    "RestrictAddressFamilies",
    "RestrictNamespaces",
    "RestrictRealtime",
    "RestrictSUIDSGID",
    "RuntimeDirectory",
    "RuntimeDirectoryMode",
    "StateDirectory",
    "StateDirectoryMode",
    "SystemCallArchitectures",
    "SystemCallErrorNumber",
    "SystemCallFilter",
    "TemporaryFileSystem",
    "WorkingDirectory",
];

/// File access of a command. Each level has the service's variables and credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Runs as root, in the caller's directory.
    Root,
    /// Runs as the service's user.
    User,
    /// Runs as the service's user, inside its sandbox.
    Sandbox,
}

impl Access {
    fn inherits(self, key: &str) -> bool {
        SECRET_KEYS.contains(&key)
            || (self != Self::Root && USER_KEYS.contains(&key))
            || (self == Self::Sandbox && SANDBOX_KEYS.contains(&key))
    }
}

/// The `[Service]` sections of a unit file and its drop-ins.
pub struct ServiceUnit {
    /// Name without `.service`.
    name: String,
    /// Keys and values in file order, with unexpanded specifiers.
    settings: Vec<(String, String)>,
}

impl ServiceUnit {
    /// Parses the output of `systemctl cat`, following `systemd.syntax(7)`.
    pub(super) fn parse(name: &str, text: &str) -> Self {
        let lines = text.lines().map(str::trim);
        let lines: Vec<_> = lines.filter(|it| !it.starts_with(['#', ';'])).collect();
        let mut settings = Vec::new();
        let mut is_in_service = false;
        for line in lines.join("\n").replace("\\\n", " ").lines() {
            if line.starts_with('[') {
                is_in_service = line == "[Service]";
            } else if is_in_service && let Some((key, value)) = line.split_once('=') {
                settings.push((key.trim().to_owned(), value.trim().to_owned()));
            }
        }
        Self {
            name: name.to_owned(),
            settings,
        }
    }

    /// Returns whether the service has no user of its own.
    pub fn runs_as_root(&self) -> bool {
        let user = self.settings.iter().rfind(|(key, _)| key == "User");
        user.is_none_or(|(_, user)| ["", "root", "0"].contains(&user.as_str()))
    }

    /// Sets a variable, given as `NAME=value`. Every user of the machine can read it.
    pub fn set_variable(&mut self, assignment: &str) {
        self.add("Environment", &quote(assignment));
    }

    /// Reads the environment file `new` in place of `old`, or last if the unit does not name `old`.
    pub fn replace_environment_file(&mut self, old: &str, new: &str) {
        let position = self.settings.iter().rposition(|(key, value)| {
            key == "EnvironmentFile" && value.trim_start_matches('-') == old
        });
        self.add("EnvironmentFile", &format!("-{new}"));
        if let Some(position) = position {
            self.settings.swap_remove(position);
        }
    }

    /// Appends a setting with a literal value.
    pub(super) fn add(&mut self, key: &str, value: &str) {
        self.settings
            .push((key.to_owned(), value.replace('%', "%%")));
    }

    /// Returns the `KEY=value` properties for the unit named `transient_unit`.
    pub(super) fn properties(&self, access: Access, transient_unit: &str) -> Vec<String> {
        let inherited = self.settings.iter().filter(|(key, _)| access.inherits(key));
        let mut properties: Vec<_> = inherited
            .map(|(key, value)| format!("{key}={}", self.expand_specifiers(value, transient_unit)))
            .collect();
        if access == Access::Sandbox {
            // The command's exit must not delete the directory of the running service.
            properties.push("RuntimeDirectoryPreserve=yes".to_owned());
        }
        properties
    }

    /// Expands the name and directory specifiers of `systemd.unit(5)`, which systemd-run does not.
    fn expand_specifiers(&self, value: &str, transient_unit: &str) -> String {
        let credentials = format!("/run/credentials/{transient_unit}");
        let specifiers = [
            ("%N", self.name.as_str()),
            ("%p", &self.name),
            ("%d", &credentials),
            ("%C", "/var/cache"),
            ("%E", "/etc"),
            ("%L", "/var/log"),
            ("%S", "/var/lib"),
            ("%t", "/run"),
        ];
        let expand = |part: &str| {
            specifiers
                .iter()
                .fold(part.to_owned(), |text, (from, to)| text.replace(from, to))
        };
        value.split("%%").map(expand).collect::<Vec<_>>().join("%")
    }
}

/// Quotes one item of a setting that takes a list.
pub(super) fn quote(item: &str) -> String {
    format!("\"{}\"", item.replace('\\', "\\\\").replace('"', "\\\""))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NODE_UNIT: &str = include_str!("../../../../systemd/tidings.service");
    const TRADER_UNIT: &str = include_str!("../../../../systemd/tidings-trader.service");

    #[test]
    fn access_determines_inherited_settings() {
        let unit = ServiceUnit::parse("tidings", NODE_UNIT);
        for (property, expected) in [
            (
                "Environment=TIDINGS_CONFIG=/etc/tidings/tidings.toml",
                [true; 3],
            ),
            ("EnvironmentFile=-/etc/tidings/environment", [true; 3]),
            ("LoadCredential=cluster.key:tidings.cluster.key", [true; 3]),
            ("User=tidings", [false, true, true]),
            ("ProtectSystem=strict", [false, false, true]),
            ("RuntimeDirectoryPreserve=yes", [false, false, true]),
        ] {
            let has = |access| unit.properties(access, "t").iter().any(|it| it == property);
            assert_eq!(
                [Access::Root, Access::User, Access::Sandbox].map(has),
                expected,
                "{property}"
            );
        }
    }

    #[test]
    fn sandbox_inherits_all_but_the_lifecycle_of_both_units() {
        let lifecycle = [
            "Type",
            "Notify",
            "Exec",
            "Restart",
            "Timeout",
            "Watchdog",
            "OOM",
            "RemoveIPC",
            "Syslog",
        ];
        for text in [NODE_UNIT, TRADER_UNIT] {
            for (key, _) in ServiceUnit::parse("tidings", text).settings {
                let is_lifecycle = lifecycle.iter().any(|it| key.starts_with(it));
                assert_ne!(Access::Sandbox.inherits(&key), is_lifecycle, "{key}");
            }
        }
    }

    #[test]
    fn drop_in_overrides_the_user() {
        assert!(!ServiceUnit::parse("tidings", NODE_UNIT).runs_as_root());
        let text = format!("{NODE_UNIT}\n[Service]\nUser=root\n");
        assert!(ServiceUnit::parse("tidings", &text).runs_as_root());
    }

    #[test]
    fn comments_continuations_and_specifiers_are_resolved() {
        let text = "[Unit]\nUser=a\n[Service]\n# b \\\n Environment = A=%S/%N\\\n;c\nB=%d/%%S\n";
        assert_eq!(
            ServiceUnit::parse("tidings", text).properties(Access::User, "t"),
            ["Environment=A=/var/lib/tidings B=/run/credentials/t/%S"]
        );
    }

    #[test]
    fn replaced_environment_file_keeps_its_precedence() {
        let text = "[Service]\nEnvironmentFile=-/a\nEnvironmentFile=/b\n";
        let mut unit = ServiceUnit::parse("tidings", text);
        unit.replace_environment_file("/a", "/new%S");
        unit.replace_environment_file("/unknown", "/c");
        let expected = ["-/new%S", "/b", "-/c"].map(|it| format!("EnvironmentFile={it}"));
        assert_eq!(unit.properties(Access::User, "t"), expected);
    }

    proptest! {
        /// The layouts are those of `systemd.syntax(7)`.
        #[test]
        fn service_settings_survive_any_layout(
            entries in prop::collection::vec(
                (
                    "Service|Unit|X-Service",
                    "[A-Z][a-z]{1,8}",
                    prop::collection::vec(r#"[a-zé/%="\[][a-zé/%="\]#;]{0,6}"#, 0..4),
                ),
                0..8,
            ),
            pad in "[ \t]{0,2}",
            comments in "( ?[#;][ -~]{0,8}\n){0,2}",
            newline in "\r?\n",
        ) {
            let (mut text, mut expected, mut current) = (String::new(), Vec::new(), String::new());
            for (section, key, words) in entries {
                if section != current {
                    text.push_str(&format!("{newline}{pad}[{section}]{pad}{newline}"));
                    current = section;
                }
                let value = words.join(format!("\\{newline}{comments}").as_str());
                text.push_str(&format!("{comments}{pad}{key}{pad}={pad}{value}{pad}{newline}"));
                if current == "Service" {
                    expected.push((key, words.join(" ")));
                }
            }
            prop_assert_eq!(ServiceUnit::parse("tidings", &text).settings, expected);
        }

        #[test]
        fn any_text_gives_single_lines_of_bounded_size(
            text in r"(\n\[Service\]\n|\nUser=|[\\\n\r=#% ]|\PC){0,40}",
        ) {
            let unit = ServiceUnit::parse("tidings", &text);
            let size: usize = unit.settings.iter().map(|it| it.0.len() + it.1.len()).sum();
            prop_assert!(size <= text.len());
            for property in unit.properties(Access::Sandbox, "t") {
                prop_assert_eq!(property.lines().count(), 1);
            }
        }

        #[test]
        fn added_value_is_never_expanded(value in "[%NpdCELSté/]{0,12}") {
            let mut unit = ServiceUnit::parse("tidings", "");
            unit.add("EnvironmentFile", &value);
            let expected = vec![format!("EnvironmentFile={value}")];
            prop_assert_eq!(unit.properties(Access::Root, "t"), expected);
        }
    }
}
