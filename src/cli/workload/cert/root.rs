//! `skep cert root`: prints the root that signs private names, and replaces it.

use std::time::Duration;

use clap::Args;
use serde_json::json;

use super::{POLL, cannot, not_found, request_failed, wait_deadline};
use skep_base::sys::time::monotonic;
use skep_base::types::Code;
use skep_base::types::record::Versioned;
use skep_base::types::workload::https::certificate::{Certificate, PrivateRoot};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::{DONE, Ended, Failure};
use skep_deploy::command::parse;
use skep_deploy::command::steps::milliseconds;
use skep_deploy::command::ui::Text;

#[derive(Clone, Debug, Args)]
pub struct RootArgs {
    /// Replace the root, and print the new one; clients must install it within the overlap
    #[arg(long)]
    rotate: bool,
    /// How long clients that trust only the old root keep working; 0s for a leaked key [default: 30d]
    #[arg(long, value_name = "D", requires = "rotate", value_parser = parse::duration)]
    overlap: Option<Duration>,
}

pub fn run(context: &mut CommandContext, args: &RootArgs) -> Ended {
    let root = if args.rotate {
        rotate(context, args.overlap.unwrap_or(OVERLAP)).map_err(cannot("replace", "the private root"))?
    } else {
        read(context)?.value
    };
    let document = json!({
        "certificate": root.certificate,
        "former_certificate": root.former.as_ref().map(|former| &former.certificate),
        "overlap_ends_at": root.former.as_ref().map(|former| former.until),
    });
    context.ui.report(&document, Text::block(&root.certificate))?;
    match &root.former {
        Some(former) => {
            context
                .ui
                .note(format!("this is the new root; clients that trust only the old one work until {}", former.until));
            context.ui.hint("install this root on every client before then, and remove the old one");
        }
        None if args.rotate => {
            context.ui.note("this is the new root; clients that trust only an earlier one fail from now on");
            context.ui.hint(
                "install this root on every client, and remove the earlier ones, whose keys can still pose as a site",
            );
        }
        None => {}
    }
    DONE
}

fn read(context: &mut CommandContext) -> Result<Versioned<PrivateRoot>, Failure> {
    let found = context.client.record::<PrivateRoot>(PrivateRoot::KEY, context.stale, context.timeout)?;
    let hint = "it is made when HTTPS is on and a route has a private name, such as shop.internal";
    found.ok_or_else(|| not_found("the swarm has no root for private names yet", hint))
}

/// Asks the leader for a new root, and returns it once every private certificate has been signed again.
fn rotate(context: &mut CommandContext, overlap: Duration) -> Result<PrivateRoot, Failure> {
    // Read from the leader, because an outdated record could look like a finished rotation.
    context.stale = false;
    let old = read(context)?;
    let request = |root: &mut PrivateRoot| root.requested_overlap_ms = Some(milliseconds(overlap));
    let requested = context.client.update_record(old, request, context.timeout);
    requested.map_err(|error| request_failed(error, "`skep cert root` shows whether the root has changed"))?;
    let deadline = wait_deadline(context);
    loop {
        let root = read(context)?.value;
        let certificates = context.client.records::<Certificate>("", false, context.timeout)?;
        // The leader clears the request when it has replaced the root.
        let is_root_replaced = root.requested_overlap_ms.is_none();
        let has_outdated_certificate = certificates.iter().any(|record| record.value.predates(&root));
        if is_root_replaced && !has_outdated_certificate {
            return Ok(root);
        }
        if monotonic() >= deadline {
            return Err(Failure::refused(Code::DeadlineExceeded, "not every site has a new certificate yet")
                .with_hint("the leader goes on; `skep cert ls` shows errors, and `skep cert root` prints the root"));
        }
        std::thread::sleep(POLL);
    }
}

const OVERLAP: Duration = Duration::from_secs(30 * 86_400);
