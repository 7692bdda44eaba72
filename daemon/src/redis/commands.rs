//! PURE: parses the commands of both Redis ports, and replies to those that need no state.

use bytes::Bytes;
use tidings_dataplane::ingress::pubsub::Message;

use super::resp::Reply;
use crate::auth::keys::Scope;

/// Redis version to report. Some clients check it.
const REDIS_VERSION: &str = "7.2.0";

/// The error for a supported command that a transaction cannot hold.
pub(super) const NOT_IN_TRANSACTION: &str = "ERR Command not allowed inside a transaction";

/// The listener that a connection came to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Port {
    /// `listen.redis`.
    Emitters,
    /// `listen.pubsub`.
    PubSub,
}

impl Port {
    /// Returns the listener's key in `[listen]`.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Emitters => "redis",
            Self::PubSub => "pubsub",
        }
    }

    /// Returns the scope that an API key needs.
    pub(super) fn scope(self) -> Scope {
        match self {
            Self::Emitters => Scope::Emit,
            Self::PubSub => Scope::Backend,
        }
    }

    /// Returns the explanation for errors about unsupported commands.
    fn hint(self) -> &'static str {
        match self {
            Self::Emitters => "this is Tidings, which accepts only PUBLISH from Socket.IO emitters",
            Self::PubSub => {
                "this is Tidings, which has publish and subscribe, but no keys or streams"
            }
        }
    }

    fn no_auth_error(self, problem: &str) -> Command {
        let scope = self.scope();
        Command::ImmediateReply(Reply::Error(format!(
            "NOAUTH {problem}: the password is an API key with the scope {scope}"
        )))
    }
}

/// A parsed command.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Command {
    /// A command whose reply is already known.
    ImmediateReply(Reply),
    /// AUTH, or HELLO with credentials, which may also switch the protocol version.
    Auth {
        password: String,
        requested_protocol: Option<RequestedProtocol>,
    },
    /// HELLO without credentials, which asks for server information.
    Hello(RequestedProtocol),
    /// PUBLISH or SPUBLISH.
    Publish(Message),
    /// MULTI, which opens a transaction.
    Multi,
    /// EXEC, which executes it.
    Exec,
    /// DISCARD, which drops it.
    Discard,
    /// RESET, which returns the connection to its initial state.
    Reset,
    /// QUIT, which closes the connection.
    Quit,
}

/// Protocol version requested by HELLO: `Some(true)` for RESP3, `Some(false)` for RESP2, and `None`
/// to keep the current one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RequestedProtocol(pub(super) Option<bool>);

/// Parses a command. Before authentication, only AUTH, HELLO, RESET and QUIT are allowed.
pub(super) fn parse(port: Port, args: &[Bytes], is_authenticated: bool) -> Command {
    let hint = port.hint();
    let text = |at: usize| args.get(at).map(|arg| String::from_utf8_lossy(arg));
    let name = text(0).unwrap_or_default().to_ascii_uppercase();
    let error = |message: String| Command::ImmediateReply(Reply::Error(message));
    let arity = || error(format!("ERR wrong number of arguments for '{name}'"));
    let publish = |is_sharded| match args {
        [_, channel, payload] => Command::Publish(Message {
            is_sharded,
            channel: channel.clone(),
            payload: payload.clone(),
        }),
        _ => arity(),
    };
    match &*name {
        "AUTH" => match (args.len(), text(args.len().saturating_sub(1))) {
            // The username is optional.
            (2 | 3, Some(password)) => Command::Auth {
                password: password.into_owned(),
                requested_protocol: None,
            },
            _ => arity(),
        },
        "HELLO" => parse_hello(port, args, is_authenticated),
        "QUIT" => Command::Quit,
        "RESET" if args.len() == 1 => Command::Reset,
        _ if !is_authenticated => port.no_auth_error("Authentication required"),
        "PUBLISH" => publish(false),
        "SPUBLISH" if port == Port::PubSub => publish(true),
        "MULTI" | "EXEC" | "DISCARD" | "RESET" if args.len() > 1 => arity(),
        "MULTI" => Command::Multi,
        "EXEC" => Command::Exec,
        "DISCARD" => Command::Discard,
        "PING" => Command::ImmediateReply(match args.get(1) {
            Some(text) => Reply::BulkString(text.clone()),
            None => Reply::SimpleString("PONG"),
        }),
        "ECHO" => {
            Command::ImmediateReply(Reply::BulkString(args.get(1).cloned().unwrap_or_default()))
        }
        "SELECT" | "READONLY" | "READWRITE" => Command::ImmediateReply(Reply::SimpleString("OK")),
        "COMMAND" => Command::ImmediateReply(Reply::Array(Vec::new())),
        "INFO" => Command::ImmediateReply(Reply::BulkString(
            format!(
                "# Server\r\nredis_version:{REDIS_VERSION}\r\nredis_mode:standalone\r\n\
             # Persistence\r\nloading:0\r\n# Replication\r\nrole:master\r\n"
            )
            .into(),
        )),
        "CLIENT" => {
            Command::ImmediateReply(match &*text(1).unwrap_or_default().to_ascii_uppercase() {
                "SETINFO" | "SETNAME" | "NO-EVICT" | "NO-TOUCH" => Reply::SimpleString("OK"),
                "ID" => Reply::Integer(1),
                other => Reply::Error(format!("ERR unknown subcommand '{other:.40}': {hint}")),
            })
        }
        "SUBSCRIBE" | "PSUBSCRIBE" | "SSUBSCRIBE" => error(format!(
            "ERR {hint}: clients connect to it directly, so no server needs to subscribe. For a \
             Redis adapter, set listen.pubsub and use that port"
        )),
        other => error(format!("ERR unknown command '{other:.40}': {hint}")),
    }
}

/// Parses `HELLO [2|3 [AUTH user password] [SETNAME name]]`.
fn parse_hello(port: Port, args: &[Bytes], is_authenticated: bool) -> Command {
    let error = |message: &str| Command::ImmediateReply(Reply::Error(message.to_owned()));
    let version = match args.get(1).map(|arg| &arg[..]) {
        None => None,
        Some(b"2") => Some(false),
        Some(b"3") => Some(true),
        Some(_) => return error("NOPROTO unsupported protocol version"),
    };
    let mut options = args.get(2..).unwrap_or_default();
    let mut password = None;
    while let [option, rest @ ..] = options {
        options = match (&*option.to_ascii_uppercase(), rest) {
            (b"AUTH", [_, secret, rest @ ..]) => {
                password = Some(String::from_utf8_lossy(secret).into_owned());
                rest
            }
            (b"SETNAME", [_, rest @ ..]) => rest,
            _ => return error("ERR syntax error in HELLO"),
        };
    }
    match password {
        Some(password) => Command::Auth {
            password,
            requested_protocol: Some(RequestedProtocol(version)),
        },
        None if is_authenticated => Command::Hello(RequestedProtocol(version)),
        None => port.no_auth_error("HELLO needs AUTH here"),
    }
}

/// Returns the error for an oversized command other than PUBLISH.
pub(super) fn oversized_command_error(name: &str, arg_count: usize, bytes: usize) -> String {
    let hint = Port::Emitters.hint();
    format!(
        "ERR unsupported command '{name}' with {arg_count} arguments and {bytes} bytes: \
         {hint}"
    )
}

/// Returns the server information that HELLO replies with.
pub(super) fn hello_reply(resp3: bool) -> Reply {
    let text = |text: &'static str| Reply::BulkString(text.into());
    Reply::Map(vec![
        ("server", text("redis")),
        ("version", text(REDIS_VERSION)),
        ("proto", Reply::Integer(if resp3 { 3 } else { 2 })),
        ("id", Reply::Integer(1)),
        ("mode", text("standalone")),
        ("role", text("master")),
        ("modules", Reply::Array(Vec::new())),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_line(line: &str, is_authenticated: bool) -> Command {
        let args = line.split(' ').map(|arg| Bytes::from(arg.to_owned()));
        parse(Port::Emitters, &args.collect::<Vec<_>>(), is_authenticated)
    }

    #[test]
    fn requires_auth_before_other_commands() {
        let auth = |requested_protocol| Command::Auth {
            password: "key".into(),
            requested_protocol,
        };
        assert_eq!(parse_line("auth key", false), auth(None));
        assert_eq!(parse_line("AUTH default key", false), auth(None));
        let hello = parse_line("HELLO 3 AUTH default key SETNAME me", false);
        assert_eq!(hello, auth(Some(RequestedProtocol(Some(true)))));
        assert_eq!(
            parse_line("HELLO", true),
            Command::Hello(RequestedProtocol(None))
        );
        for line in ["PUBLISH a b", "PING", "HELLO 3", "GET a"] {
            let Command::ImmediateReply(Reply::Error(message)) = parse_line(line, false) else {
                panic!("{line}");
            };
            assert!(message.starts_with("NOAUTH"), "{message}");
        }
    }

    #[test]
    fn unsupported_commands_get_explanatory_errors() {
        for (line, part) in [
            ("SUBSCRIBE a", "no server needs to subscribe"),
            ("PSUBSCRIBE a", "set listen.pubsub"),
            ("GET a", "unknown command 'GET': this is Tidings"),
            ("PUBLISH a", "wrong number of arguments"),
            ("HELLO 4", "NOPROTO"),
            ("HELLO 3 AUTH a", "syntax"),
            ("CLIENT TRACKING on", "unknown subcommand 'TRACKING'"),
        ] {
            let Command::ImmediateReply(Reply::Error(message)) = parse_line(line, true) else {
                panic!("{line}");
            };
            assert!(message.contains(part), "{message}");
        }
    }
}
