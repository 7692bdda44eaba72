//! Tests for TLS on the public listener, including non-TLS traffic and invalid certificates.

use serde_json::{Value, json};
use tidings_tests::{
    Certificate, ClientScript, EngineWsClient, NodeBuilder, RawHttpClient, RunningNode,
};

async fn start_tls_node(certificate: &Certificate) -> RunningNode {
    NodeBuilder::new().with_tls(certificate).start().await
}

#[tokio::test]
async fn tls_serves_http_and_websocket() {
    let certificate = Certificate::new();
    let node = start_tls_node(&certificate).await;
    let mut http = RawHttpClient::from_stream(
        certificate.open_tls_stream(node.public_address()).await,
        "localhost",
    );
    let health = http.request("GET", "/health", &[], b"").await;
    assert_eq!(
        (health.status, health.json()),
        (200, json!({"status": "ok"}))
    );
    let poll = http
        .request("GET", "/socket.io/?EIO=4&transport=polling", &[], b"")
        .await;
    assert_eq!(poll.status, 200);
    let stream = certificate.open_tls_stream(node.public_address()).await;
    let query = "EIO=4&transport=websocket";
    let mut ws = EngineWsClient::from_stream(stream, "localhost", "/socket.io/", query, &[])
        .await
        .expect("WebSocket handshake");
    assert!(ws.read_handshake().await["sid"].is_string());
}

#[tokio::test]
async fn javascript_client_connects_over_tls() {
    let certificate = Certificate::new();
    let node = start_tls_node(&certificate).await;
    let session = node.create_session("alice").await;
    let ca_file = tempfile::NamedTempFile::new().expect("create temp file");
    std::fs::write(ca_file.path(), &certificate.ca_pem).expect("write file");
    let port = node.public_address().rsplit_once(':').expect("a port").1;
    for transports in ["websocket", "polling", "polling,websocket"] {
        ClientScript::javascript("session.mjs")
            .arg(format!("https://localhost:{port}"))
            .args(["--transports", transports])
            .with_session(&node, &session)
            .env(
                "NODE_EXTRA_CA_CERTS",
                ca_file.path().to_str().expect("UTF-8 path"),
            )
            .run()
            .await;
    }
}

#[tokio::test]
async fn non_tls_traffic_does_not_affect_listener() {
    let certificate = Certificate::new();
    let node = start_tls_node(&certificate).await;
    for noise in [
        &b"GET / HTTP/1.1\r\n\r\n"[..],
        b"\0\0\0",
        b"\x16\x03\x01\xff\xff",
        b"",
    ] {
        let mut http = RawHttpClient::connect(node.public_address()).await;
        let _ = http.send_bytes(noise).await;
    }
    let mut http = RawHttpClient::from_stream(
        certificate.open_tls_stream(node.public_address()).await,
        "localhost",
    );
    assert_eq!(http.request("GET", "/health", &[], b"").await.status, 200);
}

#[tokio::test]
async fn invalid_certificate_prevents_startup() {
    for (chain, key) in [("not PEM", "not PEM"), ("", "")] {
        let node = NodeBuilder::new();
        let cert = node.write_file("chain.pem", chain);
        let key = node.write_file("key.pem", key);
        let cert_path = cert.clone();
        let (status, log) = node
            .with_setting("tls.cert", cert)
            .with_setting("tls.key", key)
            .run_until_exit()
            .await;
        assert_eq!(status.code(), Some(64), "{log}");
        assert!(
            log.contains("tls.cert") && log.contains(&cert_path),
            "{log}"
        );
    }
}

/// An X.509 version 1 certificate, as `openssl x509 -req` creates when given no extensions.
const X509_V1_CERT: &str = "-----BEGIN CERTIFICATE-----
MIIBJTCBywIUD4VVO2WLTtQU+3EKkNJaq7jFnaIwCgYIKoZIzj0EAwIwFDESMBAG
A1UEAwwJbG9jYWxob3N0MCAXDTI2MTEyNzExNDMyN1oYDzIxMjYxMTAzMTE0MzI3
WjAUMRIwEAYDVQQDDAlsb2NhbGhvc3QwWTATBgcqhkjOPQIBBggqhkjOPQMBBwNC
AAT8l6+vncuSoE9xQgEgjCwd6yzRgBUaWEvXEFMXpHV/q5NH/4wRs+QtNo05DFbK
P0Vfiy4BiTZDXJmXVyArzzmoMAoGCCqGSM49BAMCA0kAMEYCIQCJsXHWcoz9bWtF
9p56qb7vBNON951gJMax0CT8onumpQIhAOWJOn9A/SrTW1HzFU+Si7D3vxDHmZQk
fxqk424rau/A
-----END CERTIFICATE-----
";

#[tokio::test]
async fn x509_v1_certificate_is_rejected_with_reason() {
    let node = NodeBuilder::new();
    let cert = node.write_file("chain.pem", X509_V1_CERT);
    let key = node.write_file("key.pem", &Certificate::new().key_pem);
    let node = node
        .with_setting("tls.cert", cert)
        .with_setting("tls.key", key);
    for args in [["check"], ["serve"]] {
        let (status, _, error) = node.run_cli(&args, "");
        assert_eq!(status.code(), Some(64), "{args:?}: {error}");
        assert!(
            error.contains("tls.cert") && error.contains("version 1"),
            "{args:?}: {error}"
        );
    }
}

#[tokio::test]
async fn certificate_outside_validity_period_degrades_health() {
    for (from, until, expected) in [(-10, 80, "ok"), (1, 80, "degraded"), (-80, -1, "degraded")] {
        let certificate = Certificate::valid_between(from, until);
        let node = start_tls_node(&certificate).await;
        let health = node.api_get("/health").await;
        assert_eq!(health["status"], expected, "from {from} to {until}");
        let warned = node.log_output().contains("no currently valid certificate");
        assert_eq!(warned, expected == "degraded", "{}", node.log_output());
        let detailed = node.fetch_health_report().await;
        let cert_health = &detailed["certificate"];
        let times = [&cert_health["starts"], &cert_health["expires"]].map(Value::as_str);
        assert!(times[0].is_some() && times[0] < times[1], "{cert_health}");
    }
}
