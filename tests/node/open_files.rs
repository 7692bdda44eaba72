//! Tests of the limit on open files.

use tidings_tests::{DEFAULT_TIMEOUT, NodeBuilder};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

fn node_with_limits(soft: u32, hard: u32) -> NodeBuilder {
    NodeBuilder::new().wrapper_command(&["prlimit", &format!("--nofile={soft}:{hard}")])
}

#[tokio::test]
async fn soft_limit_is_raised_to_the_hard_limit() {
    let node = node_with_limits(256, 1000).start().await;
    node.wait_for_log("files=1000").await;
    node.connect_with_new_session("alice").await;
}

#[tokio::test]
async fn node_does_not_start_if_no_client_would_fit() {
    let (status, log) = node_with_limits(256, 256).run_until_exit().await;
    assert_eq!(status.code(), Some(1), "{log}");
    assert!(log.contains("the limit on open files is 256"), "{log}");
}

/// Other servers stay in a loop of `EMFILE`: socketio/socket.io#1079, nsqio/nsq#711.
#[tokio::test]
async fn reaching_the_limit_is_logged_once_and_service_resumes() {
    const WARNING: &str = "closed new connections at the limit on open files";
    let node = node_with_limits(300, 300).start().await;
    let mut streams = Vec::new();
    for _ in 0..400 {
        streams.push(TcpStream::connect(node.public_address()).await.unwrap());
    }
    node.wait_for_log(WARNING).await;
    let session = node.create_session("alice").await;
    for mut stream in streams {
        // Waits until the node has closed its end too.
        let _ = stream.shutdown().await;
        let _ = timeout(DEFAULT_TIMEOUT, stream.read(&mut [0]))
            .await
            .unwrap();
    }
    node.connect_client(&session).await;
    assert_eq!(node.count_in_log(WARNING), 1);
}
