//! Commands that fail, or take long, on purpose:
//! <https://github.com/mongodb/mongo/wiki/The-%22failCommand%22-fail-point>.

use std::time::Duration;

use mongodb::bson::{Document, doc};

use super::{Mongod, with_timeout};

/// What happens to commands.
pub struct FailPoint {
    commands: Vec<String>,
    data: Document,
}

impl FailPoint {
    /// These commands, such as `find`; each as clients send it.
    pub fn commands<const N: usize>(commands: [&str; N]) -> FailPoint {
        FailPoint {
            commands: commands.map(str::to_owned).into(),
            data: Document::new(),
        }
    }

    /// They are answered with this error.
    pub fn with_code(mut self, code: i32) -> FailPoint {
        self.data.insert("errorCode", code);
        self
    }

    /// They take so much longer.
    pub fn with_delay(mut self, delay: Duration) -> FailPoint {
        let delay = i64::try_from(delay.as_millis()).expect("a delay is short");
        self.data.insert("blockConnection", true);
        self.data.insert("blockTimeMS", delay);
        self
    }

    /// The connection is closed in their place.
    pub fn close_connection(mut self) -> FailPoint {
        self.data.insert("closeConnection", true);
        self
    }
}

impl Mongod {
    /// Has commands of Tidings fail until [`Mongod::heal`]; the test's own do not.
    pub async fn fail(&self, fail: FailPoint) {
        let mut data = fail.data;
        data.insert("failCommands", fail.commands);
        data.insert("appName", "tidings");
        self.configure_fail_point(doc! { "mode": "alwaysOn", "data": data })
            .await;
    }

    /// No command fails on purpose any more.
    pub async fn clear_fail_point(&self) {
        self.configure_fail_point(doc! { "mode": "off" }).await;
    }

    async fn configure_fail_point(&self, options: Document) {
        let mut command = doc! { "configureFailPoint": "failCommand" };
        command.extend(options);
        let admin = self.direct_connection().await;
        let result = with_timeout("a fail point is set", async {
            admin.run_command(command).await
        });
        result.await.expect("a fail point can be set");
    }
}
