//! Tests with secrets, keys and certificates in the formats that users actually save. Each either
//! loads or fails with its cause, and no part of a secret is printed.

use std::{fs, path::Path, process::Command};

use tidings_tests::NodeBuilder;

/// Runs `tidings check`. Returns whether it succeeded, and its output.
fn run_check_command(node: &NodeBuilder) -> (bool, String) {
    let (status, out, err) = node.run_cli(&["check"], "");
    (status.success(), out + &err)
}

fn run_openssl(dir: &Path, arguments: &str) {
    let mut command = Command::new("openssl");
    let output = command.args(arguments.split(' ')).current_dir(dir).output();
    assert!(
        output.expect("openssl runs").status.success(),
        "{arguments}"
    );
}

#[test]
fn certificate_and_key_load_errors_state_their_cause() {
    let dir = tempfile::tempdir().expect("directory");
    for arguments in [
        "req -x509 -nodes -subj /CN=localhost -newkey rsa:2048 -keyout key -out cert",
        "req -x509 -nodes -subj /CN=localhost -newkey rsa:1024 -keyout small-key -out small-cert",
        "genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out other-key",
        "req -x509 -subj /CN=localhost -key other-key -out ec-cert",
        // Java's keytool exports keys in this form.
        "ec -in other-key -no_public -out no-public-half",
        "genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-521 -out large-key",
        "req -x509 -subj /CN=localhost -key large-key -out large-cert",
        "pkey -in key -aes256 -passout pass:abcd -out encrypted",
        "rsa -in key -traditional -aes256 -passout pass:abcd -out encrypted-pkcs1",
        "rsa -in key -traditional -out pkcs1",
        "x509 -in cert -outform der -out der",
    ] {
        run_openssl(dir.path(), arguments);
    }
    let path = |name: &str| dir.path().join(name).display().to_string();
    let [cert, key] = ["cert", "key"].map(|name| fs::read_to_string(path(name)).expect("PEM"));
    for (name, text) in [
        ("marked-cert", format!("\u{feff}{cert}")),
        ("one-line", key.replace('\n', "\\n")),
        ("cut", key[..key.len() / 2].to_owned()),
        ("damaged", key.replacen("\nMII", "\n!II", 1)),
    ] {
        fs::write(path(name), text).expect("write file");
    }
    for (cert_file, key_file, cause) in [
        ("marked-cert", "one-line", None),
        ("cert", "pkcs1", None),
        ("cert", "encrypted", Some("openssl pkey -in")),
        ("cert", "encrypted-pkcs1", Some("openssl pkey -in")),
        ("small-cert", "small-key", Some("RSA of 1024 bits")),
        (
            "cert",
            "other-key",
            Some("does not match the first certificate"),
        ),
        ("ec-cert", "no-public-half", None),
        ("large-cert", "large-key", None),
        ("key", "cert", Some("swapped")),
        ("der", "key", Some("-inform der")),
        ("cert", "cut", Some("truncated")),
        ("cert", "damaged", Some("damaged")),
    ] {
        let node = NodeBuilder::new().with_setting("tls.cert", path(cert_file));
        let (succeeded, output) = run_check_command(&node.with_setting("tls.key", path(key_file)));
        assert_eq!(succeeded, cause.is_none(), "{key_file}: {output}");
        assert!(output.contains(cause.unwrap_or_default()), "{output}");
        assert!(
            !output.contains("MII") && !output.contains("77, 73, 73"),
            "{output}"
        );
    }
    for (option, file, cause) in [
        ("tlsCAFile", "marked-cert", "byte-order mark"),
        ("tlsCertificateKeyFile", "cert", "no usable private key"),
    ] {
        let uri = format!("mongodb://127.0.0.1:1/app?{option}={}", path(file));
        let output = run_check_command(&NodeBuilder::new().with_setting("mongodb.uri", uri)).1;
        assert!(
            output.contains(option) && output.contains(cause),
            "{output}"
        );
    }
}

#[test]
fn no_malformed_secret_is_printed() {
    const SECRET_FRAGMENT: &str = "Zq7Zq7";
    let long = SECRET_FRAGMENT.repeat(8);
    let values = [
        SECRET_FRAGMENT.to_owned(),
        format!("'{long}'"),
        format!("{long}\n{long}"),
        format!("-----BEGIN PRIVATE KEY-----{long}"),
        format!("mongodb://user:{long}?{SECRET_FRAGMENT}=1@db/app"),
        format!("mongodb://db/app?tlsCertificateKeyFilePassword={long}"),
    ];
    let bytes = format!("{:?}", SECRET_FRAGMENT.as_bytes());
    for key in [
        "acme.eab_hmac_key",
        "admin_ui.password_hash",
        "admin_ui.password_hash_file",
        "auth.api_key",
        "auth.secrets",
        "cluster.key",
        "mongodb.uri",
        "mongodb.uri_file",
        "session.secret",
        "session.secret_file",
    ] {
        for value in &values {
            let node = NodeBuilder::new();
            let file = node.write_file("secret", value);
            let is_file = key.ends_with("_file") || key == "cluster.key";
            let in_file = is_file.then(|| NodeBuilder::new().with_setting(key, file));
            let in_settings = NodeBuilder::new().with_setting(key, value.as_str());
            for node in in_file.iter().chain([&in_settings]) {
                let output = run_check_command(node).1;
                assert!(
                    !output.contains(SECRET_FRAGMENT)
                        && !output.contains(bytes.trim_matches(['[', ']'])),
                    "{key}: {output}"
                );
            }
        }
    }
}
