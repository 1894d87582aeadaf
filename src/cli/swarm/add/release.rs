//! Downloads a node's binary from a release, and checks it against the release's `SHA256SUMS`.
//!
//! A file of a release is at `$SKEP_RELEASES_URL/vVERSION/FILE`. The release workflow compiles that address in, and the same
//! variable replaces it at run time. The digests come from the same server as the file, so they show damage, and only TLS
//! shows who has sent both.

use std::sync::Arc;
use std::time::Duration;

use ureq::http::{Request, Response, StatusCode, Uri};
use ureq::{Agent, Body};

use super::binary::Binary;
use skep_base::image::digest::Digest;
use skep_base::image::transport::{header, host, is_plain, join};
use skep_base::outbound::dial::is_loopback;
use skep_base::outbound::proxy::Proxies;
use skep_base::outbound::{self, tls};
use skep_base::types::Code;
use skep_deploy::command::exit::{Failure, refusal};

/// The address of all releases.
pub struct Releases {
    url: String,
    /// Whether the user has set the address, and so may have chosen plain HTTP.
    is_chosen: bool,
}

impl Releases {
    /// Returns `None` for a build without an address, unless the user has set one.
    pub fn configured() -> Option<Self> {
        match std::env::var(VARIABLE) {
            Ok(url) if !url.is_empty() => Some(Self::at(&url, true)),
            _ => option_env!("SKEP_RELEASES_URL").filter(|url| !url.is_empty()).map(|url| Self::at(url, false)),
        }
    }

    fn at(url: &str, is_chosen: bool) -> Self {
        Self { url: url.trim_end_matches('/').to_owned(), is_chosen }
    }

    /// Returns the address of the archive for a processor, which is one of [`PROCESSORS`].
    pub fn archive_url(&self, version: &str, processor: &str) -> Result<Uri, Failure> {
        self.file_url(version, &archive_name(version, processor))
    }

    pub fn download(&self, version: &str, processor: &str) -> Result<Binary, Failure> {
        let agent = outbound::agent(Arc::new(tls::trusting(Some(Vec::new())).with_no_client_auth()), STALL_TIMEOUT);
        let sums_url = self.file_url(version, "SHA256SUMS")?;
        let sums = self.get(&agent, &sums_url, MAX_SUMS_BYTES)?;
        let name = archive_name(version, processor);
        let expected = digest_in(&String::from_utf8_lossy(&sums), &name)
            .ok_or_else(|| refusal(format!("{sums_url} has no line for {name}"), OTHER_SOURCES))?;

        let url = self.file_url(version, &name)?;
        let archive = self.get(&agent, &url, MAX_ARCHIVE_BYTES)?;
        if Digest::of(&archive) != expected {
            let why = format!("the download of {url} is damaged: its digest is not the one in SHA256SUMS");
            return Err(Failure::damaged(why).with_hint(format!("repeat the command, or {OTHER_SOURCES}")));
        }
        let binary = Binary::of(archive).map_err(|why| refusal(format!("{url}: {why}"), OTHER_SOURCES))?;
        if binary.processor[0] != processor {
            return Err(refusal(format!("{url} holds a program for {}", binary.processor[0]), OTHER_SOURCES));
        }
        Ok(binary)
    }

    fn file_url(&self, version: &str, name: &str) -> Result<Uri, Failure> {
        let is_usable = |url: &Uri| matches!(url.scheme_str(), Some("http" | "https")) && !host(url).contains('@');
        let url = format!("{}/v{version}/{name}", self.url).parse().ok().filter(is_usable);
        // The text is not repeated, because it may hold a password.
        let url = url.ok_or_else(|| {
            Failure::usage(format!("{VARIABLE} is not https://HOST[/PATH]")).with_hint("correct it, or unset it")
        })?;
        self.check_scheme(&url)?;
        Ok(url)
    }

    /// Refuses plain HTTP, unless the address of the releases has it, and is the user's choice or on this machine.
    fn check_scheme(&self, url: &Uri) -> Result<(), Failure> {
        let allows_plain = self.url.starts_with("http://") && (self.is_chosen || is_loopback(host(url)));
        if is_plain(url) && !allows_plain {
            let why = format!("the release would come from {} by plain HTTP, which anybody can alter", host(url));
            return Err(refusal(why, OTHER_SOURCES));
        }
        Ok(())
    }

    /// Follows redirects, because GitHub serves the files of a release from another host.
    fn get(&self, agent: &Agent, url: &Uri, limit_bytes: u64) -> Result<Vec<u8>, Failure> {
        let mut current = url.clone();
        for _ in 0..=MAX_REDIRECTS {
            self.check_scheme(&current)?;
            let response = send(agent, &current)?;
            if !response.status().is_redirection() {
                return read_body(response, url, limit_bytes);
            }
            let location = header(&response, "Location").unwrap_or_default();
            current = join(&current, location)
                .map_err(|_| refusal(format!("{url} redirects to a malformed address"), OTHER_SOURCES))?;
        }
        Err(refusal(format!("{url} redirects more than {MAX_REDIRECTS} times"), OTHER_SOURCES))
    }
}

fn send(agent: &Agent, url: &Uri) -> Result<Response<Body>, Failure> {
    let proxy = Proxies::from_environment().choose(host(url), is_plain(url)).map_err(|_| {
        Failure::usage("the proxy's address is not valid").with_hint("correct HTTPS_PROXY or HTTP_PROXY")
    })?;
    let request = Request::get(url).body(()).expect("a request with only a valid address is valid");
    let request = agent.configure_request(request).proxy(proxy.clone()).timeout_global(Some(TIMEOUT)).build();
    agent.run(request).map_err(|error| unavailable(outbound::cannot_reach(host(url), proxy.as_ref(), &error, of_tls)))
}

fn read_body(mut response: Response<Body>, url: &Uri, limit_bytes: u64) -> Result<Vec<u8>, Failure> {
    let status = response.status();
    if status == StatusCode::NOT_FOUND {
        let why = format!("{url} does not exist; this version may not have been released");
        return Err(Failure::refused(Code::NotFound, why).with_hint(OTHER_SOURCES));
    }
    if status != StatusCode::OK {
        return Err(unavailable(format!("{url} answers with {status}")));
    }
    response.body_mut().with_config().limit(limit_bytes).read_to_vec().map_err(|error| match error {
        ureq::Error::BodyExceedsLimit(_) => {
            refusal(format!("{url} is too large: it must have less than {limit_bytes} bytes"), OTHER_SOURCES)
        }
        error => unavailable(outbound::cannot_reach(host(url), None, &error, of_tls)),
    })
}

fn of_tls(error: &rustls::Error) -> String {
    format!("TLS has failed: {error}")
}

fn unavailable(why: String) -> Failure {
    Failure::refused(Code::Unavailable, why).with_hint(format!("try again later, or {OTHER_SOURCES}"))
}

fn archive_name(version: &str, processor: &str) -> String {
    format!("skep-{version}-{processor}-linux.tar.gz")
}

/// Finds a file in the output of sha256sum(1), which may mark a name with `*`.
fn digest_in(sums: &str, name: &str) -> Option<Digest> {
    let mut lines = sums.lines().filter_map(|line| line.split_once(' '));
    let (hex, _) = lines.find(|(_, file)| file.trim_start_matches([' ', '*']).trim_start_matches("./") == name)?;
    Digest::from_hex(hex)
}

/// A release has a node's binary for these, as `uname -m` names them.
pub const PROCESSORS: [&str; 2] = ["x86_64", "aarch64"];
pub const VARIABLE: &str = "SKEP_RELEASES_URL";
const OTHER_SOURCES: &str = "give a build for Linux with --binary, or set SKEP_RELEASES_URL to a mirror";
const MAX_SUMS_BYTES: u64 = 64 << 10;
const MAX_ARCHIVE_BYTES: u64 = 256 << 20;
const MAX_REDIRECTS: usize = 5;
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Each request has this long.
const TIMEOUT: Duration = Duration::from_secs(20 * 60);

#[cfg(test)]
pub(super) mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;

    use super::super::binary::tests::{AARCH64, X86_64, archive, program};
    use super::*;

    const NAME: &str = "skep-1.2.3-aarch64-linux.tar.gz";

    /// Serves these files of version 1.2.3 behind a redirect, until the process ends.
    fn serve(files: Vec<(&'static str, Vec<u8>)>) -> Releases {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let releases = Releases::at(&format!("http://{}/releases/", listener.local_addr().unwrap()), false);
        std::thread::spawn(move || {
            for mut stream in listener.incoming().map_while(Result::ok) {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
                let path = head[0].split(' ').nth(1).unwrap();
                let file = files.iter().find(|(name, _)| path.strip_prefix("/files/") == Some(*name));
                let (status, body) = match (path.strip_prefix("/releases/v1.2.3/"), file) {
                    (Some(name), _) => (format!("302 Found\r\nLocation: /files/{name}"), Vec::new()),
                    (None, Some((_, contents))) => ("200 OK".to_owned(), contents.clone()),
                    (None, None) => ("404 Not Found".to_owned(), Vec::new()),
                };
                let head = format!("HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", body.len());
                // The client hangs up on a body that is too large.
                let _ = stream.write_all(&[head.into_bytes(), body].concat());
            }
        });
        releases
    }

    fn sums_of(contents: &[u8]) -> (&'static str, Vec<u8>) {
        let text = format!("{}  install.sh\n{}  {NAME}\n", Digest::of(b"").hex(), Digest::of(contents).hex());
        ("SHA256SUMS", text.into_bytes())
    }

    /// Serves version 1.2.3 for aarch64.
    pub fn release() -> Releases {
        let good = archive("skep", &program(AARCH64));
        serve(vec![sums_of(&good), (NAME, good)])
    }

    fn check_refused(files: Vec<(&'static str, Vec<u8>)>, expected: &str) {
        let failure = serve(files).download("1.2.3", "aarch64").err().unwrap();
        assert!(failure.message.contains(expected) && failure.hint.contains("--binary"), "{failure:?}");
    }

    #[test]
    fn a_release_is_downloaded_through_a_redirect_and_unpacked() {
        assert_eq!(release().download("1.2.3", "aarch64").unwrap().bytes, program(AARCH64));
    }

    #[test]
    fn a_release_that_is_damaged_incomplete_or_too_large_is_refused() {
        let good = archive("skep", &program(AARCH64));
        let other = archive("skep", &program(X86_64));
        check_refused(vec![sums_of(&good), (NAME, good[..40].to_vec())], "is damaged");
        check_refused(vec![("SHA256SUMS", b"<html>\n".to_vec()), (NAME, good.clone())], "has no line for");
        check_refused(vec![sums_of(&good)], "linux.tar.gz does not exist");
        check_refused(Vec::new(), "SHA256SUMS does not exist");
        check_refused(vec![("SHA256SUMS", vec![b'a'; 100 << 10])], "too large");
        check_refused(vec![sums_of(&other), (NAME, other)], "holds a program for x86_64");
    }

    #[test]
    fn plain_http_needs_the_users_choice_or_loopback_and_never_follows_https() {
        let allows = |address: &str, is_chosen: bool, url: &str| {
            Releases::at(address, is_chosen).check_scheme(&url.parse().unwrap()).is_ok()
        };
        assert!(allows("https://a.example", false, "https://b.example/file"));
        assert!(allows("http://a.example", true, "http://a.example/file"));
        assert!(allows("http://127.0.0.1:1", false, "http://127.0.0.1:1/file"));
        assert!(!allows("http://a.example", false, "http://a.example/file"));
        assert!(!allows("https://a.example", true, "http://b.example/file"));
        for address in ["a.example", "ftp://a.example", "https://me:secret@a.example"] {
            let failure = Releases::at(address, true).archive_url("1.2.3", "aarch64").unwrap_err();
            assert!(failure.message.contains(VARIABLE) && !failure.text().contains("secret"), "{failure:?}");
        }
    }
}
