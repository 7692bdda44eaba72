//! Tests `tidings-deploy` against a real systemd.

use crate::installation::Installation;

const DEPLOY_COMMAND: [&str; 5] = [
    "tidings-deploy",
    "--env-file",
    "/root/staging",
    "--timeout",
    "30",
];

#[tokio::test]
#[ignore = "slow and needs root; tests/run --long runs it"]
async fn deploys_environment_and_rolls_back_bad_one() {
    let site = Installation::install_and_start();
    let alice = site.create_session("alice").await;
    // The API key comes from a credential. This value checks that the file is parsed as systemd
    // parses it.
    let valid = "SESSION_SECRET=\"0123456789\\\\abcdef\"\r\n";
    site.container.write_file("/root/staging", valid);
    let printed = site.container.run(&DEPLOY_COMMAND).expect_success();
    assert_eq!(printed.matches('✓').count(), 7, "{printed}");
    assert_eq!(site.container.read_file("/etc/tidings/environment"), valid);
    let backups = site
        .container
        .run(&["ls", "/var/backups/tidings"])
        .expect_success();
    assert!(backups.contains("before-"), "{backups}");
    site.subscribe_to_trades(&alice).await;

    // Valid settings, but the address cannot be bound.
    let bad = format!("{valid}TIDINGS_LISTEN__PUBLIC=192.0.2.1:8080\n");
    site.container.write_file("/root/staging", &bad);
    let result = site.container.run(&DEPLOY_COMMAND);
    assert_eq!(result.exit_code, 1, "{}", result.stdout_and_stderr);
    assert!(
        result.stdout_and_stderr.contains('✗')
            && result
                .stdout_and_stderr
                .contains("✓ the node runs as before"),
        "{}",
        result.stdout_and_stderr
    );
    assert_eq!(site.container.read_file("/etc/tidings/environment"), valid);
    site.subscribe_to_trades(&alice).await;
}
