use std::io::{self, BufReader, ErrorKind, Read, Write};

use super::*;

/// Reads all requests of a connection, one byte at a time, and returns their targets and bodies.
fn requests(input: &[u8]) -> Result<Vec<(String, String)>, ErrorKind> {
    let mut reader = BufReader::with_capacity(1, input);
    let mut next = || -> io::Result<Option<(String, String)>> {
        let Some(request) = Request::read(&mut reader)? else { return Ok(None) };
        let body = Body::new(&mut reader, request.framing()?).read_all(16)?;
        Ok(Some((request.target, String::from_utf8(body).unwrap())))
    };
    std::iter::from_fn(|| next().map_err(|error| error.kind()).transpose()).collect()
}

const CHUNKED: &str = "POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n";

#[test]
fn requests_follow_each_other_on_a_connection() {
    let input = format!(
        "GET /a HTTP/1.1\r\n\r\nPOST /b HTTP/1.1\r\ncontent-length: 2\r\n\r\nhi\r\n\
         {CHUNKED}2;x=y\r\nab\r\n1\r\nc\r\n0\r\nTrailer: t\r\n\r\nGET /d HTTP/1.0\n\n"
    );
    let expected = [("/a", ""), ("/b", "hi"), ("/", "abc"), ("/d", "")];
    assert_eq!(requests(input.as_bytes()).unwrap(), expected.map(|(target, body)| (target.into(), body.into())));
}

#[test]
fn a_whole_url_is_read_as_its_path_and_query() {
    for (target, expected) in [
        ("http://docker/v1.44/nodes?a=b", "/v1.44/nodes?a=b"),
        ("HTTPS://[::1]:80", "/"),
        ("http://docker?a=/b", "/?a=/b"),
        ("/build?remote=http://a/b", "/build?remote=http://a/b"),
    ] {
        let input = format!("GET {target} HTTP/1.1\r\n\r\n");
        assert_eq!(requests(input.as_bytes()).unwrap()[0].0, expected);
    }
}

#[test]
fn bad_requests_are_refused_with_their_cause() {
    let post = |rest: &str| format!("POST / HTTP/1.1\r\n{rest}");
    for (input, expected) in [
        ("hello\r\n\r\n".to_owned(), ErrorKind::InvalidData),
        (post("Content-Length: +1\r\n\r\nx"), ErrorKind::InvalidData),
        (post("Content-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n"), ErrorKind::InvalidData),
        (post("Transfer-Encoding: gzip\r\n\r\n"), ErrorKind::InvalidData),
        (format!("{CHUNKED}1\r\nab\r\n0\r\n\r\n"), ErrorKind::InvalidData),
        (format!("{CHUNKED}\r\n\r\n"), ErrorKind::InvalidData),
        (format!("{CHUNKED}2\r\nab\r\n"), ErrorKind::UnexpectedEof),
        (post("Content-Length: 3\r\n\r\nab"), ErrorKind::UnexpectedEof),
        (post("Host: x\r\n"), ErrorKind::UnexpectedEof),
        (post("Content-Length: 17\r\n\r\n"), ErrorKind::FileTooLarge),
        (format!("{CHUNKED}ff\r\n{}", "x".repeat(17)), ErrorKind::FileTooLarge),
        (post(&"x".repeat(MAX_HEAD_BYTES)), ErrorKind::FileTooLarge),
        (post(&("A: b\r\n".repeat(MAX_HEADERS + 1) + "\r\n")), ErrorKind::FileTooLarge),
    ] {
        assert_eq!(requests(input.as_bytes()), Err(expected), "{input:.80}");
    }
}

#[test]
fn a_chunked_response_is_read_as_it_was_written() {
    let mut wire = Vec::new();
    let sent = Response::new(200).with("Transfer-Encoding", "chunked");
    sent.write(&mut wire).unwrap();
    let frames = [Stream::Stdout, Stream::Error].map(|stream| Frame { stream, payload: b"line\n".to_vec() });
    let mut writer = ChunkedWriter::new(&mut wire);
    for frame in &frames {
        let mut bytes = Vec::new();
        frame.encode(&mut bytes);
        writer.write_all(&bytes).unwrap();
        assert_eq!(writer.write(b"").unwrap(), 0);
    }
    writer.finish().unwrap();

    let mut reader = wire.as_slice();
    let received = Response::read(&mut reader).unwrap();
    assert_eq!(received, sent);
    let mut body = Body::new(&mut reader, received.framing("GET").unwrap());
    assert_eq!(std::iter::from_fn(|| Frame::read(&mut body).unwrap()).collect::<Vec<_>>(), frames);
    assert!(reader.is_empty());
}

#[test]
fn a_timeout_inside_a_chunk_line_loses_nothing() {
    /// Times out before every byte.
    struct Slow(&'static [u8], bool);
    impl Read for Slow {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.1 = !self.1;
            if self.1 { Err(ErrorKind::WouldBlock.into()) } else { self.0.read(&mut buffer[..1]) }
        }
    }
    let mut body = Body::new(BufReader::new(Slow(b"2\r\nab\r\n0\r\n\r\n", false)), Framing::Chunked);
    let mut data = Vec::new();
    while let Err(error) = body.read_to_end(&mut data) {
        assert_eq!(error.kind(), ErrorKind::WouldBlock);
    }
    assert_eq!(data, b"ab");
}

#[test]
fn an_upgrade_keeps_the_bytes_that_came_with_the_head() {
    let mut reader = BufReader::new(&b"HTTP/1.1 101 UPGRADED\r\n\r\nraw"[..]);
    assert_eq!(Response::read(&mut reader).unwrap().status, 101);
    assert_eq!(upgrade(reader).1, b"raw");
}

#[test]
fn text_stays_text_in_a_target_and_a_header() {
    let text = "a b&c=d?é#\r\n%";
    let target = format!("/{}?{}", encode_path(text), Query::default().with("k", text));
    let mut wire = Vec::new();
    Request::new("GET", target).write(&mut wire).unwrap();
    let request = Request::read(&mut wire.as_slice()).unwrap().unwrap();
    assert_eq!((&decode_path(request.path())[1..], request.query().get("k")), (text, Some(text)));
    assert!(Request::new("GET", text).write(&mut wire).is_err());
    assert!(Request::new("GET", "/").with("Name", text).write(&mut wire).is_err());
}
