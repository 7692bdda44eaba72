//! Checks that the `[session]` settings find a user in the application's sessions.

use tidings_config::Config;
use tidings_mongo::{
    Mongo, MongoError, MongoSessions,
    session::{FieldPath, MalformedSession, SessionFormat, StoredSession},
};

use super::{CHECK_LABEL, Finding};
use crate::gateway;

/// Paths at which applications commonly store the user's id.
const COMMON_USER_FIELDS: [&str; 6] = [
    "passport.user",
    "passport.user.id",
    "passport.user._id",
    "userId",
    "user.id",
    "user._id",
];

pub(super) async fn check_session_format(config: &Config, mongo: &Mongo) -> Option<Finding> {
    let sessions = gateway::open_mongo_sessions(config, mongo)?;
    let (collection, field) = (&config.mongodb.sessions, &config.session.user_field);
    let name = format!("{}.{collection}", mongo.database_name());
    let sample = match sessions.sample().await {
        Ok(sample) if sample.is_empty() || has_user(&sample) => return None,
        Ok(sample) => sample,
        // A missing privilege has already been reported.
        Err(MongoError::AccessDenied(_)) => return None,
        Err(error) => {
            let message = format!("cannot check the sessions in {name}: {error}");
            return Some(Finding::warning(CHECK_LABEL, message));
        }
    };
    let (message, advice) = match sample.iter().find_map(|it| it.as_ref().err()) {
        Some(error) => (
            format!("cannot parse the sessions in {name}: {error}"),
            "check session.user_field and session.secret",
        ),
        None => (
            format!("no recent session in {name} has a user id at {field}"),
            "if a user has logged in recently, check session.user_field",
        ),
    };
    let advice = match find_user_field(&sessions, collection).await {
        Some(field) => format!("set session.user_field = {field:?}"),
        None => advice.to_owned(),
    };
    Some(Finding::warning(CHECK_LABEL, message).with_advice(advice))
}

async fn find_user_field(sessions: &MongoSessions, collection: &str) -> Option<&'static str> {
    for field in COMMON_USER_FIELDS {
        let format = SessionFormat {
            user_field_path: FieldPath::parse(field).ok()?,
            ..sessions.format().clone()
        };
        let candidate = MongoSessions::new(sessions.mongo().clone(), collection, format);
        if has_user(&candidate.sample().await.ok()?) {
            return Some(field);
        }
    }
    None
}

fn has_user(sample: &[Result<StoredSession, MalformedSession>]) -> bool {
    sample.iter().flatten().any(|it| it.user.is_some())
}
