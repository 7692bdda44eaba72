//! Tests of the load generator against the fake server behind a TLS proxy.

use std::{
    fs,
    io::{self, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    path::Path,
    sync::Arc,
    thread,
    time::Duration,
};

use rustls::{
    ServerConfig, ServerConnection, StreamOwned, crypto::aws_lc_rs, pki_types::PrivatePkcs8KeyDer,
};

use super::{
    fake::{FakeServer, Fault},
    run_load_generator,
};

/// Starts a TLS-terminating proxy for `target`. Returns its address and its certificate in PEM.
fn start_tls_proxy(target: SocketAddr) -> (SocketAddr, String) {
    let certified = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = PrivatePkcs8KeyDer::from(certified.signing_key.serialize_der());
    let config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certified.cert.der().clone()], key.into())
        .unwrap();
    let config = Arc::new(config);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            let tls = ServerConnection::new(config.clone()).unwrap();
            let server = TcpStream::connect(target).unwrap();
            client.set_nonblocking(true).unwrap();
            server.set_nonblocking(true).unwrap();
            thread::spawn(move || proxy_connection(StreamOwned::new(tls, client), server));
        }
    });
    (address, certified.cert.pem())
}

fn proxy_connection(mut client: StreamOwned<ServerConnection, TcpStream>, mut server: TcpStream) {
    while copy_available_bytes(&mut client, &mut server)
        && copy_available_bytes(&mut server, &mut client)
    {
        let _ = client.flush();
        thread::sleep(Duration::from_millis(1));
    }
}

/// Copies the available bytes, and returns whether the connection is still open.
fn copy_available_bytes(from: &mut impl Read, to: &mut impl Write) -> bool {
    let mut bytes = [0; 4096];
    match from.read(&mut bytes) {
        Ok(0) => false,
        Ok(count) => to.write_all(&bytes[..count]).is_ok(),
        Err(error) => error.kind() == io::ErrorKind::WouldBlock,
    }
}

#[test]
fn clients_verify_server_against_ca_file() {
    let (target, certificate) = start_tls_proxy(FakeServer::start(Fault::None));
    let (_, other) = start_tls_proxy(target);
    let connect = |name: &str, ca_pem: &str| {
        let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
        fs::write(&path, ca_pem).unwrap();
        run_load_generator(target, "connect", &[&format!("--ca={}", path.display())])
    };
    assert_eq!(connect("own.pem", &certificate).unwrap()["ready"], 20);
    let (_, error) = connect("other.pem", &other).unwrap_err();
    assert!(error.contains("certificate"), "{error}");
    let (_, error) = connect("none.pem", "nothing").unwrap_err();
    assert!(error.contains("holds no certificate"), "{error}");
}
