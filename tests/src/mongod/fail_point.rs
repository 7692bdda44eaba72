//! Injects errors and delays into MongoDB commands with the `failCommand` fail point:
//! <https://github.com/mongodb/mongo/wiki/The-%22failCommand%22-fail-point>.

use std::time::Duration;

use mongodb::bson::{Document, doc};

use super::{Mongod, with_timeout};

/// Builder for a `failCommand` fail point.
pub struct FailPoint {
    commands: Vec<String>,
    fail_point_options: Document,
}

impl FailPoint {
    /// Selects the commands to affect by their wire names, such as `find`.
    pub fn commands<const N: usize>(commands: [&str; N]) -> FailPoint {
        FailPoint {
            commands: commands.map(str::to_owned).into(),
            fail_point_options: Document::new(),
        }
    }

    /// Makes the commands fail with this error code.
    pub fn with_error_code(mut self, code: i32) -> FailPoint {
        self.fail_point_options.insert("errorCode", code);
        self
    }

    /// Delays the commands by `delay`.
    pub fn with_delay(mut self, delay: Duration) -> FailPoint {
        let delay = i64::try_from(delay.as_millis()).expect("delay is too long");
        self.fail_point_options.insert("blockConnection", true);
        self.fail_point_options.insert("blockTimeMS", delay);
        self
    }

    /// Closes the connection instead of running the commands.
    pub fn with_connection_drop(mut self) -> FailPoint {
        self.fail_point_options.insert("closeConnection", true);
        self
    }
}

impl Mongod {
    /// Enables the fail point until [`Mongod::clear_fail_point`]. It affects only the daemon's
    /// commands, not the test's.
    pub async fn enable_fail_point(&self, fail: FailPoint) {
        let mut data = fail.fail_point_options;
        data.insert("failCommands", fail.commands);
        data.insert("appName", "tidings");
        self.configure_fail_point(doc! { "mode": "alwaysOn", "data": data })
            .await;
    }

    /// Disables the fail point.
    pub async fn clear_fail_point(&self) {
        self.configure_fail_point(doc! { "mode": "off" }).await;
    }

    async fn configure_fail_point(&self, options: Document) {
        let mut command = doc! { "configureFailPoint": "failCommand" };
        command.extend(options);
        let admin = self.connect_to_admin_db().await;
        let result = with_timeout("the fail point is configured", async {
            admin.run_command(command).await
        });
        result.await.expect("failed to configure the fail point");
    }
}
