//! A server for the webhooks of alerts.
//!
//! ```ignore
//! let Some(receiver) = Receiver::start(&lan) else { return };
//! m.skep(&format!("alert add chat {}", Receiver::url("chat"))).ok();
//! m.skep("alert test").ok();
//! assert_eq!(receiver.bodies("chat").len(), 1);
//! ```

use serde_json::Value;

use super::{Host, Lan, OUTSIDE};
use crate::needs;

/// It runs on [`Lan::outside`] as the program `receiver`.
pub struct Receiver<'a> {
    outside: &'a Host,
}

impl<'a> Receiver<'a> {
    /// `None` if the machine lacks Python.
    #[track_caller]
    pub fn start(lan: &'a Lan) -> Option<Self> {
        let outside = needs::tool("python3").then_some(&lan.outside)?;
        outside.write("receiver.py", include_str!("receiver.py"));
        outside.spawn("receiver", &format!("python3 receiver.py {OUTSIDE} {PORT}"));
        outside.until(&format!("curl -fsS {}", Self::url("ready")));
        Some(Self { outside })
    }

    /// Returns the receiver that was started on this network.
    pub fn of(lan: &'a Lan) -> Self {
        Self { outside: &lan.outside }
    }

    /// Any name is a webhook. The one named `hang` reads requests, and never answers.
    pub fn url(name: &str) -> String {
        format!("http://{OUTSIDE}:{PORT}/{name}")
    }

    /// What a webhook has taken, oldest first.
    pub fn bodies(&self, name: &str) -> Vec<String> {
        self.arrivals(name).into_iter().map(|(_, body)| body).collect()
    }

    /// Returns each body after the time of its arrival, in seconds since 1970.
    pub fn arrivals(&self, name: &str) -> Vec<(u64, String)> {
        let log = self.outside.log("receiver");
        let requests = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        requests
            .filter(|it| it["name"] == name)
            .map(|it| (it["time_s"].as_u64().unwrap(), it["body"].as_str().unwrap().to_owned()))
            .collect()
    }

    /// A webhook that is down answers 503.
    #[track_caller]
    pub fn set_down(&self, name: &str, is_down: bool) {
        self.outside.sh(&format!("{} {name}.down", if is_down { "touch" } else { "rm" })).ok();
    }
}

const PORT: u16 = 9099;
