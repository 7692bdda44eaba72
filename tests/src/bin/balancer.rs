//! `balancer LISTEN SERVER...` runs the test load balancer in front of already running servers, for
//! test suites with a hard-coded address.

use std::process::ExitCode;

use tidings_tests::LoadBalancer;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let Some((listen, servers)) = arguments.split_first() else {
        return ExitCode::from(64);
    };
    let _balancer = LoadBalancer::listen(listen, servers).await;
    std::future::pending().await
}
