//! Tells the leader that a restore is still at work on its dumps, so that the emptied volumes raise no alert.

use std::time::Duration;

use super::dump::change;
use skep_base::sys::metrics::Gauge;
use skep_base::sys::queue::{Received, Sender, bounded};
use skep_base::sys::thread;
use skep_base::sys::time::monotonic;
use skep_base::types::Timestamp;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::Failure;
use skep_deploy::command::steps::milliseconds;

/// Renews `BackupState::loading_until` of some volumes, until it is dropped.
pub struct Loading {
    _stop_renewals: Sender<()>,
}

impl Loading {
    /// Returns `None` if there are no `names`.
    pub fn announce(context: &mut CommandContext, names: Vec<String>) -> Result<Option<Self>, Failure> {
        if names.is_empty() {
            return Ok(None);
        }
        let connect = context.client.connector();
        let renew = move || -> Result<(), Failure> {
            let client = &mut connect(RENEWAL)?;
            // The time is the manager's, because this machine's clock may be wrong.
            let until = Timestamp(client.backup_status(false, RENEWAL)?.now.0 + 3 * milliseconds(RENEWAL));
            for name in &names {
                change(client, RENEWAL, name, |state| state.loading_until = state.awaits_load_from.map(|_| until))?;
            }
            Ok(())
        };
        let (stop, stopped) = bounded::<()>(1, Gauge::default());
        let keep_renewing = move || {
            loop {
                // A failed renewal can only cause an alert.
                let _ = renew();
                if !matches!(stopped.recv_until(monotonic() + RENEWAL), Received::TimedOut) {
                    return;
                }
            }
        };
        // The same holds for a thread that does not start.
        Ok(thread::spawn("loading", keep_renewing).ok().map(|_| Self { _stop_renewals: stop }))
    }
}

const RENEWAL: Duration = Duration::from_secs(10);
