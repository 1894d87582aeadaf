//! Takes a container's output while requests about that container are under way.
//!
//! After a container's exit, Docker answers no request about it until the rest of its output has been read. A client that
//! asks before it reads would wait for ever.

use std::io::{BufRead as _, BufReader, Chain, Cursor, Read as _};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, TryRecvError, bounded};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// More than the pipes and buffers of an engine hold.
pub const MAX_TAIL_BYTES: usize = 8 << 20;

/// What was read ahead, and then the rest.
pub type Output = Chain<Cursor<Vec<u8>>, BufReader<UnixStream>>;

/// Reads `output` into memory while `ask` runs. Returns what `ask` returns, and the output from its beginning.
pub fn during<T>(mut output: BufReader<UnixStream>, ask: impl FnOnce() -> T) -> (T, Output) {
    let mut early = Vec::new();
    let answer = std::thread::scope(|scope| {
        let (_is_asking, answered) = bounded::<()>(0);
        let output = &mut output;
        let early = &mut early;
        scope.spawn(move || {
            read_up_to(MAX_TAIL_BYTES, output, early, &answered);
            // Either the program now waits for room and the engine answers, or it has exited and only its tail is left.
            if answered.recv_timeout(ANSWER_PATIENCE) == Err(RecvTimeoutError::Timeout) {
                read_up_to(2 * MAX_TAIL_BYTES, output, early, &answered);
            }
        });
        ask()
    });
    (answer, Cursor::new(early).chain(output))
}

/// Also stops at the end of the output, and when `answered` is disconnected.
fn read_up_to(limit_bytes: usize, output: &mut BufReader<UnixStream>, early: &mut Vec<u8>, answered: &Receiver<()>) {
    while early.len() < limit_bytes && answered.try_recv() == Err(TryRecvError::Empty) {
        if output.buffer().is_empty() && !becomes_readable(output.get_ref()) {
            continue;
        }
        let Ok(bytes @ [_, ..]) = output.fill_buf() else { return };
        early.extend_from_slice(bytes);
        let count = bytes.len();
        output.consume(count);
    }
}

fn becomes_readable(socket: &UnixStream) -> bool {
    matches!(poll(&mut [PollFd::new(socket, PollFlags::IN)], Some(&POLL)), Ok(1..))
}

const POLL: Timespec = Timespec { tv_sec: 0, tv_nsec: 10_000_000 };
const ANSWER_PATIENCE: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn an_engine_that_answers_only_after_its_output_is_read_gets_to_answer_and_no_byte_is_lost() {
        for size in [0, 1_500_000, MAX_TAIL_BYTES + 1_500_000] {
            let (mut engine, output) = UnixStream::pair().unwrap();
            engine.set_write_timeout(Some(Duration::from_secs(60))).unwrap();
            let mut written: Vec<u8> = (0..=250).cycle().take(size).collect();
            let (answer, mut output) = during(BufReader::new(output), || engine.write_all(&written));
            answer.unwrap();

            engine.write_all(b"later").unwrap();
            written.extend_from_slice(b"later");
            drop(engine);
            let mut read = Vec::new();
            output.read_to_end(&mut read).unwrap();
            assert!(read == written, "{} of {} bytes", read.len(), written.len());
        }
    }
}
