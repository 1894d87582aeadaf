//! Makes sure that no pushed image leaves the swarm with a manager.
//!
//! A manager that was promoted a moment ago may have none yet. Offering an image's blobs again, as a push does, ends only when a
//! majority of the managers has them. A majority of two or more includes another manager than the retiring one.

use std::time::Duration;

use skep_base::sys::time::monotonic;
use skep_base::types::NodeId;
use skep_base::types::workload::pushed::{PushedImage, Version};
use skep_base::types::workload::stream::Message;
use skep_deploy::command::context::{CommandContext, unexpected};
use skep_deploy::command::exit::{Failure, refusal};
use skep_deploy::images::upload;
use skep_transport::client::of_manager;

pub fn hand_over(context: &mut CommandContext, retiring: NodeId) -> Result<(), Failure> {
    let images = context.client.records::<PushedImage>("", false, context.timeout)?;
    if !images.is_empty() {
        context.ui.note("making sure that the other managers have the pushed images");
    }
    for image in images {
        let PushedImage { name, versions } = image.value;
        for version in versions {
            let reference = format!("{name}@{}", version.digest);
            replicate(context, retiring, version).map_err(|failure| {
                let first = if failure.hint.is_empty() { "push it again" } else { &failure.hint };
                let hint = format!("{first}, or remove it with `skep image rm {reference}`");
                Failure { message: format!("image {name}: {}", failure.message), hint, ..failure }
            })?;
        }
    }
    Ok(())
}

fn replicate(context: &mut CommandContext, retiring: NodeId, mut version: Version) -> Result<(), Failure> {
    let deadline = monotonic() + if context.is_limited { context.timeout } else { FETCH_PATIENCE };
    loop {
        let (stream, missing) = upload::offer(context, &version)?;
        if missing.is_empty() {
            loop {
                match stream.receive().map_err(of_manager)? {
                    Message::Replicated { .. } => {}
                    Message::Done => return Ok(()),
                    _ => return Err(unexpected()),
                }
            }
        }
        // A manager does not fetch the blobs of a push that is open.
        stream.close();
        if context.client.hello().node_id == retiring {
            // What it lacks cannot leave with it.
            version.blobs.retain(|blob| !missing.contains(&blob.digest));
        } else if monotonic() < deadline {
            std::thread::sleep(FETCH_PAUSE);
        } else {
            return Err(refusal("the manager that answers has not been able to fetch it", ""));
        }
    }
}

const FETCH_PATIENCE: Duration = Duration::from_secs(120);
/// Longer than the tick of a manager's thread that fetches blobs.
const FETCH_PAUSE: Duration = Duration::from_secs(3);
