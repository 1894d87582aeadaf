//! Tells the service manager how the daemon fares, as sd_notify(3) does.
//!
//! sd-notify reads `NOTIFY_SOCKET` for each message, and sends nothing without it. It takes a path, but no abstract name.
//! The variable stays set: the shim and the tasks start with an empty environment.

use std::io;
use std::time::Duration;

use sd_notify::NotifyState;

/// The way to the service manager, if there is one.
pub struct Notify {
    /// The time of silence after which the service manager restarts the daemon.
    pub watchdog: Option<Duration>,
    /// Tests replace this, because they share the environment of their process.
    pub transmit: Box<Transmit>,
}

type Transmit = dyn Fn(&[NotifyState<'_>]) -> io::Result<()> + Send + Sync;

impl Notify {
    pub fn from_environment() -> Self {
        Self { watchdog: sd_notify::watchdog_enabled(), transmit: Box::new(sd_notify::notify) }
    }

    /// How often to say that all is well: a third of the watchdog's time, so that one missed message is not fatal.
    pub fn interval(&self) -> Option<Duration> {
        self.watchdog.filter(|limit| !limit.is_zero()).map(|limit| limit / 3)
    }

    /// The daemon listens.
    pub fn ready(&self, status: &str) {
        self.send(&[NotifyState::Ready, NotifyState::Status(&one_line(status))]);
    }

    /// The daemon stops by itself or was asked to.
    pub fn stopping(&self, status: &str) {
        self.send(&[NotifyState::Stopping, NotifyState::Status(&one_line(status))]);
    }

    /// The daemon makes progress.
    pub fn alive(&self) {
        self.send(&[NotifyState::Watchdog]);
    }

    fn send(&self, states: &[NotifyState<'_>]) {
        if let Err(error) = (self.transmit)(states) {
            warn!("cannot send {} to the service manager: {error}", states[0]);
        }
    }
}

/// A line break would begin another assignment of the protocol.
fn one_line(text: &str) -> String {
    text.replace('\n', " ")
}
