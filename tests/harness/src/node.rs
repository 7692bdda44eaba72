//! Configures, starts, restarts and kills the real `tidings` binary.
//!
//! ```no_run
//! # async fn f() {
//! use tidings_harness::NodeBuilder;
//!
//! let node = NodeBuilder::new().with_setting("limits.connections_per_minute_per_ip", 3).start().await;
//! let alice = node.create_session("alice").await;
//! # }
//! ```

use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::port;
use crate::process::Process;
pub use crate::programs::tidings_binary_path;
use crate::raw_http::{RawHttpClient, Response};
use crate::sio::{RecoveryToken, SioClientBuilder};
use crate::tls::Certificate;

/// API key with all scopes, configured on every test node.
pub const API_KEY: &str = "test-key-with-all-scopes";

/// Time allowed until a node listens. A debug build on a busy machine is slow.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for which a restarted member waits for its peers before it serves alone.
const QUORUM_WAIT: Duration = Duration::from_secs(45);

/// Builder for a test node. By default it listens on free ports, stores its data in a temporary
/// directory, and drains quickly.
pub struct NodeBuilder {
    /// Dotted keys of the configuration file, with their values.
    settings: Vec<(String, Value)>,
    /// Raw TOML tables appended to the file, for what dotted keys cannot express.
    toml_tables: String,
    /// Environment variables in addition to the API key.
    env: Vec<(String, String)>,
    /// Wrapper command that execs the daemon; empty to start it directly.
    wrapper_command: Vec<String>,
    /// Temporary directory for the configuration, data and log.
    dir: TempDir,
}

impl Default for NodeBuilder {
    fn default() -> NodeBuilder {
        NodeBuilder::new()
    }
}

impl NodeBuilder {
    /// Creates a node with the product's defaults, except for the settings that the harness needs.
    pub fn new() -> NodeBuilder {
        let dir = tempfile::Builder::new()
            .prefix("tidings-test-")
            .tempdir()
            .expect("failed to create a temporary directory");
        NodeBuilder::in_dir(dir)
    }

    /// Like [`NodeBuilder::new`], with its directory on tmpfs, for tests that need an fsync to take
    /// under a second.
    pub fn on_tmpfs() -> NodeBuilder {
        NodeBuilder::in_dir(crate::create_tmpfs_dir("tidings-test-"))
    }

    fn in_dir(dir: TempDir) -> NodeBuilder {
        crate::reserve_nodes(1);
        let node = NodeBuilder {
            settings: Vec::new(),
            toml_tables: String::new(),
            env: Vec::new(),
            wrapper_command: Vec::new(),
            dir,
        };
        let data = node.dir.path().join("data");
        node.with_setting("node.data_dir", data.to_str().expect("a path in UTF-8"))
            // Automatic shards would put a test's few clients on one.
            .with_setting("node.shards", 2)
            .with_setting("listen.public", port::free_loopback_address())
            .with_setting("listen.private", port::free_loopback_address())
            .with_setting("limits.connections_per_minute_per_ip", 0)
            .with_setting("drain.spread", "50ms")
            // On a busy machine a drain occasionally took more than 5 s.
            .with_setting("drain.deadline", "15s")
    }

    /// Sets a key in the configuration file.
    pub fn with_setting(mut self, key: &str, value: impl Into<Value>) -> NodeBuilder {
        self.set_config_value(key, value.into());
        self
    }

    /// Returns the value that a key was set to.
    pub fn setting(&self, key: &str) -> Option<&Value> {
        let found = self.settings.iter().find(|(name, _)| name == key);
        found.map(|(_, value)| value)
    }

    /// Appends tables such as `[channels.news]` to the configuration file.
    pub fn toml_tables(mut self, toml: &str) -> NodeBuilder {
        self.toml_tables.push_str(toml);
        self.toml_tables.push('\n');
        self
    }

    /// Enables TLS on the public listener with this certificate.
    pub fn with_tls(self, certificate: &Certificate) -> NodeBuilder {
        let chain = self.write_file("chain.pem", &certificate.chain_pem);
        let key = self.write_file("key.pem", &certificate.key_pem);
        self.with_setting("tls.cert", chain)
            .with_setting("tls.key", key)
    }

    /// Sets an environment variable.
    pub fn env(mut self, name: &str, value: &str) -> NodeBuilder {
        self.env.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Runs the node in a network namespace; see [`crate::netns`].
    pub fn in_netns(self, netns: &str) -> NodeBuilder {
        self.wrapper_command(&["ip", "netns", "exec", netns])
    }

    /// Starts the daemon through a wrapper command, which must exec it so that signals reach it.
    pub fn wrapper_command(mut self, program: &[&str]) -> NodeBuilder {
        self.wrapper_command = program.iter().map(|&part| part.to_owned()).collect();
        self
    }

    /// Writes a file next to the configuration file, and returns its path.
    pub fn write_file(&self, name: &str, contents: &str) -> String {
        let path = self.dir.path().join(name);
        fs::write(&path, contents).expect("failed to write the file");
        path.to_str().expect("a path in UTF-8").to_owned()
    }

    /// Returns the data directory, for tests that populate it before the start.
    pub fn data_dir(&self) -> PathBuf {
        let path = self.setting("node.data_dir").and_then(Value::as_str);
        path.expect("the builder sets a data directory").into()
    }

    /// Starts the node and waits until it listens.
    pub async fn start(self) -> RunningNode {
        let mut running = self.start_without_waiting();
        running.wait_until_listening().await;
        running
    }

    /// Starts the node without waiting for it to listen, which it may never do if the cluster
    /// rejects it. Its addresses are unknown until [`RunningNode::wait_until_listening`] returns.
    pub fn start_without_waiting(self) -> RunningNode {
        let process = self.spawn();
        RunningNode {
            builder: self,
            process,
            public_address: String::new(),
            private_address: String::new(),
            cluster_listen_address: None,
        }
    }

    /// Runs a node that is expected to exit by itself, and returns its exit status and output.
    pub async fn run_until_exit(self) -> (ExitStatus, String) {
        let mut process = self.spawn();
        let status = process.wait_for_exit(START_TIMEOUT).await;
        (status, process.log())
    }

    /// Runs a CLI command (`check`, `user add …`) with this configuration and `input` on stdin.
    /// Returns the exit status, stdout and stderr.
    pub fn run_cli(&self, args: &[&str], input: &str) -> (ExitStatus, String, String) {
        self.write_config();
        let mut child = self
            .tidings_command()
            .env("TIDINGS_CONFIG", self.config_path())
            .args(args)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap_or_else(|e| panic!("cannot run tidings {args:?}: {e}"));
        let mut stdin = child.stdin.take().expect("stdin is piped");
        // A command that does not read stdin may have exited already.
        let _ = stdin.write_all(input.as_bytes());
        drop(stdin);
        let output = child
            .wait_with_output()
            .expect("failed to wait for the command");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        (output.status, text(&output.stdout), text(&output.stderr))
    }

    /// Like [`NodeBuilder::run_cli`], but asserts success and returns only stdout.
    pub fn run_cli_expecting_success(&self, args: &[&str], input: &str) -> String {
        let (status, stdout, error) = self.run_cli(args, input);
        assert!(status.success(), "{args:?}: {stdout}{error}");
        stdout
    }

    /// Returns the path of the configuration file.
    pub fn config_path(&self) -> PathBuf {
        self.dir.path().join("tidings.toml")
    }

    fn set_config_value(&mut self, key: &str, value: Value) {
        self.settings.retain(|(k, _)| k != key);
        self.settings.push((key.to_owned(), value));
    }

    fn listen_addresses_file_path(&self) -> PathBuf {
        self.data_dir().join("listening.json")
    }

    fn write_config(&self) {
        // Scalars and flat arrays have the same syntax in JSON and TOML.
        let mut toml: String = self
            .settings
            .iter()
            .map(|(k, v)| format!("{k} = {v}\n"))
            .collect();
        toml.push_str(&self.toml_tables);
        // Replace the file atomically, since another command may be reading it.
        let dir = self.dir.path();
        let written = tempfile::NamedTempFile::new_in(dir)
            .and_then(|file| fs::write(file.path(), toml).map(|()| file));
        let file = written.expect("failed to write the configuration");
        file.persist(self.config_path())
            .expect("failed to replace the configuration");
    }

    fn tidings_command(&self) -> Command {
        let mut command = Command::new(tidings_binary_path());
        self.set_env_and_working_dir(&mut command);
        command
    }

    /// Sets the environment and working directory of `command`.
    fn set_env_and_working_dir(&self, command: &mut Command) {
        for (name, _) in std::env::vars() {
            let inherited = ["PORT", "SESSION_SECRET", "DATABASE_URL"];
            if name.starts_with("TIDINGS_") || inherited.contains(&name.as_str()) {
                command.env_remove(name);
            }
        }
        command
            .env("TIDINGS_API_KEY", API_KEY)
            .envs(self.env.iter().cloned());
        command.current_dir(self.dir.path());
    }

    fn spawn(&self) -> Process {
        self.write_config();
        if let Err(e) = fs::remove_file(self.listen_addresses_file_path()) {
            assert_eq!(e.kind(), std::io::ErrorKind::NotFound, "{e}");
        }
        let mut command = match &self.wrapper_command[..] {
            [program, arguments @ ..] => {
                let mut command = Command::new(program);
                command.args(arguments).arg(tidings_binary_path());
                self.set_env_and_working_dir(&mut command);
                command
            }
            [] => self.tidings_command(),
        };
        command.arg("serve").arg("--config").arg(self.config_path());
        Process::spawn_node("tidings", command, &self.dir.path().join("log"))
    }
}

/// A running node. Dropping it drains it, and fails the test unless it exits cleanly.
pub struct RunningNode {
    /// The daemon process. Declared before `builder`, so that it stops before its directory is
    /// removed.
    process: Process,
    /// Builder that the node was started from. Its configuration is reused for restarts.
    builder: NodeBuilder,
    /// Address of the public listener.
    public_address: String,
    /// Address of the private listener.
    private_address: String,
    /// Address for other nodes, if the node is in a cluster.
    cluster_listen_address: Option<String>,
}

/// Credentials of a session.
#[derive(Debug, Clone)]
pub struct SessionCreds {
    /// The opaque, secret session id.
    pub session_id: String,
    /// The user that the session belongs to.
    pub user_id: String,
}

impl SessionCreds {
    /// Returns the CONNECT `auth` payload for this session.
    pub fn auth_payload(&self) -> Value {
        json!({"sessionID": self.session_id, "userId": self.user_id})
    }
}

impl RunningNode {
    /// Returns the public listener's address, `127.0.0.1:PORT`. It is stable across restarts.
    pub fn public_address(&self) -> &str {
        &self.public_address
    }

    /// Returns the private listener's address.
    pub fn private_address(&self) -> &str {
        &self.private_address
    }

    /// Returns the base URL for clients, `http://127.0.0.1:PORT`.
    pub fn public_url(&self) -> String {
        format!("http://{}", self.public_address)
    }

    /// Returns the base URL of the private API.
    pub fn private_url(&self) -> String {
        format!("http://{}", self.private_address)
    }

    /// Returns the address for other nodes. Panics if the node is not in a cluster.
    pub fn cluster_address(&self) -> &str {
        self.cluster_listen_address
            .as_deref()
            .expect("node is not in a cluster")
    }

    /// Returns all output since the first start.
    pub fn log_output(&self) -> String {
        self.process.log()
    }

    /// Waits until the node has logged `message`.
    pub async fn wait_for_log(&self, message: &str) {
        self.wait_for_log_count(message, 1).await;
    }

    /// Waits until the node has logged `message` at least `count` times.
    pub async fn wait_for_log_count(&self, message: &str, count: usize) {
        let what = format!("the node logs {message:?} {count} time(s)");
        crate::eventually(&what, async || self.count_in_log(message) >= count).await;
    }

    /// Returns how often the node has logged `message`.
    pub fn count_in_log(&self, message: &str) -> usize {
        self.log_output().matches(message).count()
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    /// Returns the data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.builder.data_dir()
    }

    /// Runs a CLI command with this node's configuration; see [`NodeBuilder::run_cli`].
    pub fn run_cli(&self, args: &[&str], input: &str) -> (ExitStatus, String, String) {
        self.builder.run_cli(args, input)
    }

    /// Runs a CLI command that must succeed; see [`NodeBuilder::run_cli_expecting_success`].
    pub fn run_cli_expecting_success(&self, args: &[&str], input: &str) -> String {
        self.builder.run_cli_expecting_success(args, input)
    }

    /// Sends a request to the private API with [`API_KEY`], and returns the status and JSON body. A
    /// `null` body sends no body.
    pub async fn api_request(&self, method: &str, path: &str, body: Value) -> (u16, Value) {
        let response = self.api_request_full_response(method, path, &body).await;
        (response.status, response.json())
    }

    /// Like [`RunningNode::api_request`], but returns the whole response with its headers.
    pub async fn api_request_full_response(
        &self,
        method: &str,
        path: &str,
        body: &Value,
    ) -> Response {
        let key = format!("Bearer {API_KEY}");
        let headers = [
            ("Authorization", key.as_str()),
            ("Content-Type", "application/json"),
        ];
        let body = if body.is_null() {
            Vec::new()
        } else {
            body.to_string().into_bytes()
        };
        RawHttpClient::request_on_new_connection(
            &self.private_address,
            method,
            path,
            &headers,
            &body,
        )
        .await
    }

    /// Sends a request to the private API with the given key, a raw body and no `Content-Type`.
    pub async fn request_with_api_key(
        &self,
        key: &str,
        method: &str,
        path: &str,
        body: &str,
    ) -> Response {
        let key = format!("Bearer {key}");
        let headers = [("Authorization", key.as_str())];
        RawHttpClient::request_on_new_connection(
            &self.private_address,
            method,
            path,
            &headers,
            body.as_bytes(),
        )
        .await
    }

    /// Logs in with a password, as a web page would.
    pub async fn log_in(&self, user: &str, password: &str) -> Response {
        let body = json!({"username": user, "password": password}).to_string();
        let headers = [("Content-Type", "application/json")];
        RawHttpClient::request_on_new_connection(
            &self.public_address,
            "POST",
            "/auth/login",
            &headers,
            body.as_bytes(),
        )
        .await
    }

    /// Sends a GET to the private API and returns the JSON body, whatever the status.
    pub async fn api_get(&self, path: &str) -> Value {
        self.api_request("GET", path, Value::Null).await.1
    }

    /// Posts to `path` under `/api/v1/`, asserts a 202, and returns the response body.
    pub async fn api_post(&self, path: &str, body: Value) -> Value {
        let (status, response) = self
            .api_request("POST", &format!("/api/v1/{path}"), body)
            .await;
        assert_eq!(status, 202, "POST {path} was rejected: {response}");
        response
    }

    /// Posts an emit, asserts that it is accepted, and returns the response body.
    pub async fn emit(&self, emit: Value) -> Value {
        self.api_post("emit", emit).await
    }

    /// Emits an event with one argument to a room.
    pub async fn emit_to_room(&self, room: &str, event: &str, data: impl Into<Value>) {
        let data = data.into();
        self.emit(json!({"room": room, "event": event, "data": data}))
            .await;
    }

    /// Reports an executed trade for `user`, as a backend would.
    pub async fn report_executed_trade(&self, user: &str, trade: Value) {
        let path = format!("users/{user}/trades/executed");
        self.api_post(&path, trade).await;
    }

    /// Returns the detailed health report, whatever the status.
    pub async fn fetch_health_report(&self) -> Value {
        self.api_get("/api/health/detailed").await
    }

    /// Returns the Prometheus metrics page.
    pub async fn fetch_metrics_page(&self) -> String {
        let page = self
            .api_request_full_response("GET", "/metrics", &Value::Null)
            .await;
        assert_eq!(page.status, 200, "{}", page.text());
        page.text().to_owned()
    }

    /// Creates a session for `user`.
    pub async fn create_session(&self, user: &str) -> SessionCreds {
        self.create_session_from_body(json!({"userId": user})).await
    }

    /// Creates a session from a complete request body.
    pub async fn create_session_from_body(&self, body: Value) -> SessionCreds {
        let (status, response) = self.api_request("POST", "/api/v1/sessions", body).await;
        assert_eq!(status, 201, "failed to create a session: {response}");
        let text = |key: &str| response[key].as_str().expect("a string").to_owned();
        SessionCreds {
            session_id: text("sessionID"),
            user_id: text("userId"),
        }
    }

    /// Deletes a session. Panics if it does not exist.
    pub async fn delete_session(&self, session: &SessionCreds) {
        let path = format!("/api/v1/sessions/{}", session.session_id);
        assert_eq!(self.api_request("DELETE", &path, Value::Null).await.0, 204);
    }

    /// Returns a builder for a Socket.IO client of this node.
    pub fn client_builder(&self) -> SioClientBuilder {
        SioClientBuilder::new(&self.public_address)
    }

    /// Connects a client with `session` to `/` over WebSocket.
    pub async fn connect_client(&self, session: &SessionCreds) -> crate::SioClient {
        self.client_builder()
            .auth(session.auth_payload())
            .connect()
            .await
            .expect("failed to connect with a valid session")
    }

    /// Connects a client that presents `recovery` to resume an earlier connection. The server may
    /// or may not recover its missed events.
    pub async fn reconnect_client(
        &self,
        session: &SessionCreds,
        recovery: &RecoveryToken,
    ) -> crate::SioClient {
        let connector = self
            .client_builder()
            .auth(session.auth_payload())
            .with_recovery_token(recovery);
        connector
            .connect()
            .await
            .expect("failed to reconnect with a valid session")
    }

    /// Creates a session for `user` and connects a client with it.
    pub async fn connect_with_new_session(&self, user: &str) -> crate::SioClient {
        self.connect_client(&self.create_session(user).await).await
    }

    /// Changes a configuration key for the next start or reload.
    pub fn set_config_value(&mut self, key: &str, value: impl Into<Value>) {
        self.builder.set_config_value(key, value.into());
    }

    /// Appends tables to the configuration file, for the next start or reload.
    pub fn add_toml_tables(&mut self, toml: &str) {
        self.builder.toml_tables.push_str(toml);
    }

    /// Replaces all appended tables, for the next start.
    pub fn replace_toml_tables(&mut self, toml: &str) {
        toml.clone_into(&mut self.builder.toml_tables);
    }

    /// Writes the current configuration and runs `tidings reload`. Returns the command's exit
    /// status and combined output.
    pub fn reload_config(&self) -> (ExitStatus, String) {
        let (status, out, err) = self.run_cli(&["reload"], "");
        (status, out + &err)
    }

    /// Writes the current configuration and sends SIGHUP.
    pub fn write_config_and_sighup(&self) {
        self.builder.write_config();
        self.process.send_sighup();
    }

    /// Overwrites a file next to the configuration file.
    pub fn replace_file(&self, name: &str, contents: &str) {
        self.builder.write_file(name, contents);
    }

    /// Drains the node, then starts it on the same ports and data.
    pub async fn restart(&mut self) {
        let status = self.terminate_and_wait().await;
        assert!(
            status.success(),
            "node exited uncleanly ({status}); its log:\n{}",
            self.log_output()
        );
        self.start_again().await;
    }

    /// Kills the node with SIGKILL. [`RunningNode::start_again`] restarts it.
    pub fn force_kill(&mut self) {
        self.process.force_kill();
    }

    /// Sends SIGTERM and returns the exit status.
    pub async fn terminate_and_wait(&mut self) -> ExitStatus {
        self.process.terminate_and_wait().await
    }

    /// Sends SIGTERM without waiting.
    pub fn send_sigterm(&self) {
        self.process.send_sigterm();
    }

    /// Sends SIGINT, as Ctrl-C does.
    pub fn send_sigint(&self) {
        self.process.send_sigint();
    }

    /// Sends SIGTERM unless the node has already been stopped.
    pub fn send_sigterm_if_running(&self) {
        if self.process.is_running() {
            self.process.send_sigterm();
        }
    }

    /// Suspends the node with SIGSTOP until [`RunningNode::resume`].
    pub fn suspend(&self) {
        self.process.suspend();
    }

    /// Resumes the node after [`RunningNode::suspend`].
    pub fn resume(&self) {
        self.process.resume();
    }

    /// Waits for the node to exit, and returns its exit status.
    pub async fn wait_for_exit(&mut self, timeout: Duration) -> ExitStatus {
        self.process.wait_for_exit(timeout).await
    }

    /// Starts the stopped node on the same ports and data, and waits until it listens.
    pub async fn start_again(&mut self) {
        self.start_again_without_waiting();
        self.wait_until_listening_within(START_TIMEOUT + QUORUM_WAIT)
            .await;
    }

    /// Starts the stopped node again without waiting for it to listen. For nodes with empty data
    /// directories, which become ready only once they have found each other.
    pub fn start_again_without_waiting(&mut self) {
        self.builder
            .set_config_value("listen.public", json!(self.public_address));
        self.builder
            .set_config_value("listen.private", json!(self.private_address));
        self.process = self.builder.spawn();
    }

    /// Waits until the node listens, after [`NodeBuilder::start_without_waiting`].
    pub async fn wait_until_listening(&mut self) {
        self.wait_until_listening_within(START_TIMEOUT).await;
    }

    async fn wait_until_listening_within(&mut self, timeout: Duration) {
        let path = self.builder.listen_addresses_file_path();
        let listening = self
            .process
            .wait_for_log_match("listening.json", timeout, |_| {
                serde_json::from_slice::<Value>(&fs::read(&path).ok()?).ok()
            })
            .await;
        let address = |key: &str| {
            listening[key]
                .as_str()
                .unwrap_or_else(|| panic!("no {key} in {listening}"))
                .to_owned()
        };
        self.public_address = address("public");
        self.private_address = address("private");
        self.cluster_listen_address = listening["cluster"].as_str().map(str::to_owned);
    }
}

/// Hashes a password in the format of the configuration file.
pub fn hash_password(password: &str) -> String {
    let hash = NodeBuilder::new()
        .run_cli_expecting_success(&["hash-password", "--password-stdin"], password);
    hash.trim().to_owned()
}
