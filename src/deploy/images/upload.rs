//! Sends the blobs of an image to the managers, for `skep up` and `skep image push`.

use crate::command::context::CommandContext;
use crate::command::exit::Failure;
use skep_base::image::saved::Saved;
use skep_base::sys::error::describe;
use skep_base::types::size::binary_size;
use skep_base::types::workload::pushed::Version;
use skep_base::types::workload::stream::{Message, Request};
use skep_transport::client::of_manager;
use skep_transport::stream::{Stream, unexpected};

/// Begins a push of `version`. Returns the stream, and the digests of the blobs that the manager lacks. While the
/// stream is open, the managers do not delete the version's blobs that they already have.
pub fn offer(context: &mut CommandContext, version: &Version) -> Result<(Stream, Vec<String>), Failure> {
    let stream = context.client.dialer().request(Request::Push { blobs: version.blobs.clone() }, context.timeout)?;
    let Message::Missing(missing) = stream.receive().map_err(of_manager)? else { return Err(unexpected().into()) };
    Ok((stream, missing))
}

/// Sends the `missing` blobs, and waits until a majority of the managers has all blobs. Returns how many bytes were
/// sent. `show` gets the progress as text.
pub fn send(
    stream: &Stream,
    saved: &Saved,
    version: &Version,
    missing: &[String],
    mut show: impl FnMut(String),
) -> Result<u64, Failure> {
    let missing_blobs = version.blobs.iter().filter(|blob| missing.contains(&blob.digest));
    let all_bytes: u64 = missing_blobs.map(|blob| blob.size).sum();
    let mut sent_bytes = 0;
    for digest in missing {
        let Some(blob) = saved.open(digest) else { return Err(unexpected().into()) };
        let show_progress = |bytes: usize| {
            sent_bytes += bytes as u64;
            show(format!("sending {} of {}", binary_size(sent_bytes), binary_size(all_bytes)));
        };
        // The outer error comes from the connection, and the inner one from reading the blob.
        let read_result = stream.send_all(blob, show_progress).map_err(of_manager)?;
        read_result.map_err(|error| Failure::internal(format!("cannot read the archive: {}", describe(&error))))?;
    }

    // The manager now copies the blobs to the other managers, and reports its progress.
    loop {
        match stream.receive().map_err(of_manager)? {
            Message::Replicated { count, needed } => {
                show(format!("on {count} of the {needed} managers that must have it"))
            }
            Message::Done => return Ok(sent_bytes),
            _ => return Err(unexpected().into()),
        }
    }
}
