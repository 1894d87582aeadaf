//! Copies between a stream and something else: another stream, or a TCP connection.

use std::io::{self, Write as _};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};

use super::{Stream, naming, unexpected};
use skep_base::sys::error::describe;
use skep_base::sys::socket::reset;
use skep_base::types::workload::stream::Message;
use skep_base::types::{Code, Status};

/// Passes messages both ways until the requester closes its stream. If the server is lost before, the requester is told
/// so, with `server_name`.
pub fn relay(requester: &Stream, server: &Stream, server_name: &str) {
    let closing = server.clone();
    requester.on_close(move || closing.close());
    let downstream = || {
        let mut frame = Vec::new();
        loop {
            if let Err(status) = server.receive_frame(&mut frame) {
                server.close();
                // A requester that has had the last message does not read this one.
                return drop(requester.send(&Message::Failed(naming(server_name, status))));
            }
            if requester.send_frame(&frame).is_err() {
                return requester.close();
            }
        }
    };
    std::thread::scope(|scope| {
        if std::thread::Builder::new().name("stream-relay".to_owned()).spawn_scoped(scope, downstream).is_ok() {
            let mut frame = Vec::new();
            while requester.receive_frame(&mut frame).is_ok() {
                // A server that takes no more may have sent output that is still on its way.
                let _ = server.send_frame(&frame);
            }
        }
        requester.close();
    });
}

/// Joins a stream and a TCP connection, at either end of the stream. Half-closes are passed on as [`Message::End`], and
/// acknowledged with [`Message::Done`]. If either side fails, the connection is reset, so that its program does not take
/// the data for complete. The stream is closed only after an error.
pub fn join_socket(stream: &Stream, mut socket: &TcpStream) -> Result<(), Status> {
    let broken = |error: io::Error| Status::new(Code::Aborted, format!("the connection broke: {}", describe(&error)));
    let _ = socket.set_nodelay(true);
    let open_directions = Arc::new(AtomicU8::new(2));
    let to_reset = socket.try_clone().map_err(broken)?;
    let directions = open_directions.clone();
    stream.on_close(move || {
        if directions.load(Ordering::SeqCst) > 0 {
            reset(&to_reset);
        }
    });
    let directions = &*open_directions;
    let own_failure = &OnceLock::new();
    // A failure to send shows when the other thread receives.
    let upload = move || match stream.send_all(socket, |_| {}) {
        Ok(Ok(())) => {
            directions.fetch_sub(1, Ordering::SeqCst);
            let _ = stream.send(&Message::End);
        }
        Ok(Err(error)) => drop(stream.send(&Message::Failed(own_failure.get_or_init(|| broken(error)).clone()))),
        Err(_) => {}
    };
    let mut download = || {
        let mut has_ended = false;
        let mut is_acknowledged = false;
        while !(has_ended && is_acknowledged) {
            match stream.receive()? {
                Message::Data(bytes) if !has_ended => socket.write_all(&bytes).map_err(broken)?,
                Message::End if !std::mem::replace(&mut has_ended, true) => {
                    // The program may have closed its end already.
                    let _ = socket.shutdown(Shutdown::Write);
                    directions.fetch_sub(1, Ordering::SeqCst);
                    stream.send(&Message::Done)?;
                }
                Message::Done => is_acknowledged = true,
                _ => return Err(unexpected()),
            }
        }
        Ok(())
    };
    let result = std::thread::scope(|scope| {
        let uploading = std::thread::Builder::new().name("stream-upload".to_owned()).spawn_scoped(scope, upload);
        uploading.map_err(broken).and_then(|_| download()).inspect_err(|_| stream.close())
    });
    // The requester's close may overtake its acknowledgement.
    if directions.load(Ordering::SeqCst) == 0 {
        return Ok(());
    }
    // The other end closes the stream when it hears of a failure here.
    result.map_err(|status| own_failure.get().cloned().unwrap_or(status))
}
