//! PURE: the query of an event stream. Errors quote no value, because it may be a credential.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;
use serde_json::{Map, Value, json};
use tidings_dataplane::transport::sse::{EventId, SseFormat};

/// Maximum size of a query, apart from the token and event ids.
const MAX_QUERY_BYTES: usize = 4 << 10;

/// Maximum number of values of `subscribe`, and of `until`.
const MAX_REPEATS: usize = 16;

/// The parsed query of an event stream.
pub(super) struct StreamQuery {
    pub(super) namespace: String,
    /// The parameters and the history option of each channel.
    pub(super) subscriptions: BTreeMap<String, [Map<String, Value>; 2]>,
    /// Names of the events that end the stream.
    pub(super) until: Vec<String>,
    pub(super) format: SseFormat,
    pub(super) resume: Option<String>,
    pub(super) token: Option<String>,
    pub(super) user_id: Option<String>,
}

/// The values of each name in a query.
struct Fields(BTreeMap<String, Vec<String>>);

impl StreamQuery {
    /// Parses a query. An error is a message for the client.
    pub(super) fn parse(query: &str) -> Result<Self, String> {
        let mut fields = Fields::parse(query)?;
        let channels = fields.take_set("subscribe")?.into_iter();
        let mut query = Self {
            namespace: fields.take_one("namespace")?.unwrap_or_else(|| "/".into()),
            subscriptions: channels.map(|name| (name, Default::default())).collect(),
            until: fields.take_set("until")?,
            format: match fields.take_one("format")?.as_deref() {
                None | Some("json") => SseFormat::Json,
                Some("raw") => SseFormat::Raw,
                Some(_) => return Err("format must be json or raw".into()),
            },
            // Polyfills append their newest id to the first URL.
            resume: fields
                .take_one("lastEventId")?
                .or(fields.take_one("resume")?),
            token: fields.take_one("token")?,
            user_id: fields.take_one("userId")?,
        };
        // The usual name of a cache buster.
        fields.0.remove("_");
        for (name, values) in fields.0 {
            query.add_channel_field(&name, &values)?;
        }
        Ok(query)
    }

    /// Returns an id without a position, which is equal for all queries that select the same events.
    pub(super) fn initial_id(&self) -> EventId {
        EventId::for_stream(&json!([self.namespace, self.subscriptions, self.until]).to_string())
    }

    fn add_channel_field(&mut self, name: &str, values: &[String]) -> Result<(), String> {
        let Some((channel, field)) = name.rsplit_once('.') else {
            return Err(format!(
                "unknown parameter {name:?}; a channel's are named CHANNEL.NAME"
            ));
        };
        let Some([params, history]) = self.subscriptions.get_mut(channel) else {
            return Err(format!("the parameter {name:?} needs subscribe={channel}"));
        };
        match (field, values) {
            ("last", [count]) => {
                let count = count.parse::<u32>();
                let count = count.map_err(|_| format!("{name} must be a whole number"))?;
                history.insert(field.into(), count.into())
            }
            ("all", [flag]) => {
                let flag = flag.parse::<bool>();
                let flag = flag.map_err(|_| format!("{name} must be true or false"))?;
                history.insert(field.into(), flag.into())
            }
            ("after", [offset]) => history.insert(field.into(), json!(offset)),
            ("last" | "all" | "after", _) => return Err(format!("{name} may be given only once")),
            (_, [value]) => params.insert(field.into(), json!(value)),
            _ => params.insert(format!("{field}s"), json!(values)),
        };
        Ok(())
    }
}

impl Fields {
    fn parse(query: &str) -> Result<Self, String> {
        let decode = |text: &str| {
            String::from_utf8(percent_decode_str(&text.replace('+', " ")).collect())
                .map_err(|_| "the query is not UTF-8")
        };
        let (mut fields, mut size) = (BTreeMap::<_, Vec<_>>::new(), 0);
        for pair in query.split('&').filter(|it| !it.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            if !matches!(name, "token" | "resume" | "lastEventId") {
                size += usize::from(size > 0) + pair.len();
            }
            if size > MAX_QUERY_BYTES {
                return Err(format!("the query has over {MAX_QUERY_BYTES} bytes"));
            }
            fields
                .entry(decode(name)?)
                .or_default()
                .push(decode(value)?);
        }
        for values in fields.values_mut() {
            values.sort();
            values.dedup();
        }
        Ok(Self(fields))
    }

    /// Takes a field that has one value. An empty one counts as none.
    fn take_one(&mut self, name: &str) -> Result<Option<String>, String> {
        let mut values = self.0.remove(name).unwrap_or_default();
        match values.len() {
            0 | 1 => Ok(values.pop().filter(|it| !it.is_empty())),
            _ => Err(format!("{name} may be given only once")),
        }
    }

    fn take_set(&mut self, name: &str) -> Result<Vec<String>, String> {
        let values = self.0.remove(name).unwrap_or_default();
        if values.len() > MAX_REPEATS || values.iter().any(String::is_empty) {
            return Err(format!(
                "{name} needs a name, and may be given {MAX_REPEATS} times"
            ));
        }
        Ok(values)
    }
}
