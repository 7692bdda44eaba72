//! One connection: commands are read, done in their order, and answered.

use std::{sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use serde_json::{json, value::RawValue};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{
    Emitters,
    commands::{self, Hello, Said},
    emitter_message::{self, Wanted},
    resp::{self, Bounds, Passed, Reply, Taken},
};
use crate::{
    accept_limit::Place,
    app::keys::{Scope, Scopes},
    clock::now_ms,
    event::EmitRequest,
    hub::{EmitError, Local, order::Order, publish::Begun},
    random,
    relay::linked_servers::Word,
};

/// How long a client may take to show its password.
const GREETING: Duration = Duration::from_secs(10);

/// What may be said before that.
const STRANGER: Bounds = Bounds {
    words: 10,
    word: 1 << 10,
    is_patient: false,
};

/// Words in a command: none that is known here has more.
const WORDS: usize = 16;

/// Commands that are begun before the first is answered.
const AT_ONCE: usize = 1000;

/// Commands that are dealt with in one go.
const TURN: usize = 16;

/// Long commands that are read at once, each of which has to be there within `TRANSFER`.
pub(super) const LARGE_AT_ONCE: usize = 8;
const TRANSFER: Duration = Duration::from_secs(30);

/// Bytes read at once.
const READ: usize = 16 << 10;

/// How long events are tried that the node cannot take now, from when they were read: emitters do
/// not look at answers. The client for Python waits 5 s for one, and then publishes all of it
/// again.
const PATIENCE: Duration = Duration::from_secs(4);

/// What is left of that at least for an event that had to wait for those before it.
const LEAST: Duration = Duration::from_millis(500);

/// From one try to the next.
const AGAIN: Duration = Duration::from_millis(50);

/// One connection.
pub(super) struct Client {
    emitters: Arc<Emitters>,
    /// The password, once it was good.
    key: Option<String>,
    scopes: Scopes,
    resp3: bool,
    /// What it publishes has one order.
    order: Order,
    /// Until when what was read last is tried.
    until: Instant,
}

/// An answer, or what it waits for.
enum Outcome {
    Ready(Reply),
    Begun(Box<Tried>),
    /// The last.
    End(Reply),
}

impl Client {
    pub(super) fn new(emitters: Arc<Emitters>) -> Self {
        Self {
            emitters,
            key: None,
            scopes: Scopes::NONE,
            resp3: false,
            order: Order::default(),
            until: Instant::now(),
        }
    }

    /// Serves it to its end. Before it has shown a password it gives way to others.
    pub(super) async fn serve(mut self, mut stream: TcpStream, mut place: Place) {
        let mut said = resp::Said::default();
        let greeted = timeout(GREETING, async {
            while self.key.is_none() {
                if !self.exchange(&mut stream, &mut said, None).await {
                    return false;
                }
            }
            true
        });
        let greeted = tokio::select! {
            greeted = greeted => greeted == Ok(true),
            () = place.must_go() => false,
        };
        if !greeted {
            return;
        }
        let _place = place.for_good();
        // What came with the password has waited: the greeting's end must not cut it short.
        if !self.answer(&mut stream, &mut said).await {
            return;
        }
        let emitters = self.emitters.clone();
        loop {
            if !said.is_long() {
                if !self.exchange(&mut stream, &mut said, None).await {
                    return;
                }
                continue;
            }
            // It has begun to say something long.
            let Ok(_room) = emitters.room.acquire().await else {
                return;
            };
            let until = Instant::now() + TRANSFER;
            while said.is_long() {
                if !self.exchange(&mut stream, &mut said, Some(until)).await {
                    return;
                }
            }
        }
    }

    /// Reads something and answers what can be answered; false at the end. What is not there in time is given
    /// up, and the connection goes on.
    async fn exchange(
        &mut self,
        stream: &mut TcpStream,
        said: &mut resp::Said,
        until: Option<Instant>,
    ) -> bool {
        said.bytes.reserve(READ);
        let read = stream.read_buf(&mut said.bytes);
        let read = match until {
            None => Ok(read.await),
            Some(until) => timeout_at(until, read).await,
        };
        match read {
            Ok(Ok(1..)) => {}
            Ok(_) => return false,
            Err(_) if said.pass_over() => {}
            Err(_) => return false,
        }
        self.answer(stream, said).await
    }

    /// Answers what was read; false at the end.
    async fn answer(&mut self, stream: &mut TcpStream, said: &mut resp::Said) -> bool {
        let (answers, is_last) = self.answers(said).await;
        if said.bytes.is_empty() {
            // Else it would keep the memory of the longest command.
            said.bytes = BytesMut::new();
        }
        let mut bytes = Vec::new();
        for answer in answers {
            answer.write(self.resp3, &mut bytes);
        }
        let written = timeout(TRANSFER, stream.write_all(&bytes)).await;
        matches!(written, Ok(Ok(()))) && !is_last
    }

    /// Does all that was asked for so far, or up to the first good password; returns the answers, and whether the
    /// connection ends with them.
    async fn answers(&mut self, said: &mut resp::Said) -> (Vec<Reply>, bool) {
        let mut replies = Vec::new();
        let was_stranger = self.key.is_none();
        self.until = Instant::now() + PATIENCE;
        // It may have been revoked.
        if let Some(key) = self.key.clone()
            && let Err(why) = self.log_in(key).await
        {
            return (vec![Reply::Error(why)], true);
        }
        loop {
            let mut answers = Vec::new();
            let mut goes_on = true;
            while answers.len() < AT_ONCE && goes_on {
                match said.take(self.bounds()) {
                    Ok(Some(Taken::Words(words))) if words.is_empty() => {}
                    Ok(Some(Taken::Words(words))) => answers.push(self.command(&words).await),
                    Ok(Some(Taken::Passed(it))) => answers.push(Outcome::Ready(self.passed(&it))),
                    Ok(None) => goes_on = false,
                    Err(wrong) => answers.push(Outcome::End(Reply::Error(format!("ERR {wrong}")))),
                }
                if matches!(answers.last(), Some(Outcome::End(_))) {
                    break;
                }
                if was_stranger && self.key.is_some() {
                    goes_on = false;
                }
                if answers.len() % TURN == 0 {
                    // Others have work, too.
                    tokio::task::yield_now().await;
                }
            }
            for answer in answers {
                match answer {
                    Outcome::Ready(reply) => replies.push(reply),
                    Outcome::Begun(begun) => {
                        let emitters = &self.emitters;
                        let kept = kept(&emitters.local, *begun).await;
                        replies.push(match kept {
                            // Redis would count servers.
                            Ok(()) => Reply::Number(1),
                            Err(why) => emitters.complaints.add(&why),
                        });
                    }
                    Outcome::End(reply) => {
                        replies.push(reply);
                        return (replies, true);
                    }
                }
            }
            if !goes_on {
                return (replies, false);
            }
        }
    }

    fn bounds(&self) -> Bounds {
        match self.key {
            None => STRANGER,
            Some(_) => Bounds {
                words: WORDS,
                word: self.emitters.longest,
                is_patient: true,
            },
        }
    }

    /// Of a command that was too long. Programs that end with an error go on with their next event.
    fn passed(&self, passed: &Passed) -> Reply {
        let Emitters {
            longest,
            complaints,
            ..
        } = &*self.emitters;
        let bytes = passed.bytes;
        match (&*passed.name, passed.words) {
            ("PUBLISH", 3) if passed.is_late => {
                let why = format!("it was not there after {} s", TRANSFER.as_secs());
                complaints.add(&why)
            }
            ("PUBLISH", 3) => complaints.add(&format!(
                "it has {bytes} bytes, and limits.api_body allows {longest}"
            )),
            (name, words) => Reply::Error(commands::too_long(name, words, bytes)),
        }
    }

    async fn command(&mut self, words: &[Bytes]) -> Outcome {
        Outcome::Ready(match commands::read(words, self.key.is_some()) {
            Said::Reply(reply) => reply,
            Said::Quit => return Outcome::End(Reply::Simple("OK")),
            Said::Hello(hello) => self.hello(hello),
            Said::Auth { password, hello } => match (self.log_in(password).await, hello) {
                (Err(why), _) => Reply::Error(why),
                (Ok(()), None) => Reply::Simple("OK"),
                (Ok(()), Some(hello)) => self.hello(hello),
            },
            Said::Publish { channel, message } => {
                return self.publish(&channel, &message).await;
            }
        })
    }

    fn hello(&mut self, Hello(resp3): Hello) -> Reply {
        self.resp3 = resp3.unwrap_or(self.resp3);
        commands::about(self.resp3)
    }

    async fn log_in(&mut self, password: String) -> Result<(), String> {
        let caller = self.emitters.keys.verify(&password, now_ms()).await;
        let caller = caller.map_err(|why| format!("WRONGPASS {why}"))?;
        caller
            .require(Scope::Emit)
            .map_err(|why| format!("NOPERM {why}"))?;
        (self.key, self.scopes) = (Some(password), caller.scopes);
        Ok(())
    }

    async fn publish(&mut self, channel: &str, message: &Bytes) -> Outcome {
        let Emitters {
            local,
            relay,
            complaints,
            ..
        } = &*self.emitters;
        let unsent = |why: &str| Outcome::Ready(complaints.add(why));
        let asked = match emitter_message::read(channel, message) {
            Ok(asked) => asked,
            // Whoever writes pickle is a program of Python's, which shows the error.
            Err(why) if !channel.contains('#') => {
                let why =
                    format!("ERR what came on channel {channel:.80} is not understood: {why}");
                return Outcome::Ready(Reply::Error(why));
            }
            Err(why) => return unsent(&why),
        };
        match asked {
            Wanted::Emit(request) => {
                match emit(local, &mut self.order, self.until, request).await {
                    Ok(begun) => Outcome::Begun(Box::new(begun)),
                    Err(why) => unsent(&why),
                }
            }
            Wanted::Act(..) if !self.scopes.contains(Scope::Admin) => {
                unsent("to act on sockets, the API key needs the scope `admin`, too")
            }
            Wanted::Act(target, act) => {
                // Whoever is to leave gets the last words.
                local.hub.settle(&mut self.order).await;
                let found = relay.act(local, target, act).await;
                if !found.silent.is_empty() {
                    tracing::warn!(silent = ?found.silent, "nodes did not do what an emitter asked for");
                }
                Outcome::Ready(Reply::Number(
                    i64::try_from(found.value).unwrap_or(i64::MAX),
                ))
            }
            Wanted::ServerEvent(namespace, args) => {
                relay.say_to_backends(local, &server_event(&namespace, &args));
                Outcome::Ready(Reply::Number(1))
            }
        }
    }
}

/// An event that was taken in, and is tried again until then if it cannot be kept.
struct Tried {
    begun: Begun,
    request: EmitRequest,
    until: Instant,
}

/// Takes in an event, after all that came before it.
async fn emit(
    local: &Local,
    order: &mut Order,
    until: Instant,
    mut request: EmitRequest,
) -> Result<Tried, String> {
    // Tried again, it is sent once.
    request.id = Some(format!("redis:{}", random::base62(16)));
    let until = until.max(Instant::now() + LEAST);
    loop {
        match local.hub.begin_in(local, order, request.clone()).await {
            Ok(begun) => {
                return Ok(Tried {
                    begun,
                    request,
                    until,
                });
            }
            Err(EmitError::Joining) if Instant::now() < until => sleep(AGAIN).await,
            Err(error) => return Err(error.to_string()),
        }
    }
}

/// Waits until an event is kept, if it has to be.
async fn kept(local: &Local, tried: Tried) -> Result<(), String> {
    let Tried {
        begun,
        request,
        until,
    } = tried;
    let trying = async {
        let mut kept = begun.kept().await;
        while matches!(kept, Err(EmitError::History(_))) {
            sleep(AGAIN).await;
            kept = local.hub.emit(local, request.clone()).await;
        }
        kept.map(drop).map_err(|error| error.to_string())
    };
    let tried = timeout_at(until, trying).await;
    tried.unwrap_or_else(|_| Err("it could not be kept in time".to_owned()))
}

/// An event as linked servers say it to one another.
fn server_event(namespace: &str, args: &[Box<RawValue>]) -> Word {
    /// What the adapter of Socket.IO calls it.
    const SERVER_SIDE_EMIT: u8 = 9;
    const FROM: &str = "redis";
    let message = json!({
        "uid": FROM, "nsp": namespace, "type": SERVER_SIDE_EMIT, "data": { "packet": args },
    });
    Word {
        from: FROM.to_owned(),
        to: None,
        body: rmp_serde::to_vec_named(&message).ok().map(Bytes::from),
    }
}
