//! Opens connections for ureq: looks up the name, tries its addresses side by side, and speaks to a SOCKS proxy.

use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr};
use std::sync::mpsc;
use std::time::Duration;

use ureq::config::Config;
use ureq::http::Uri;
use ureq::unversioned::resolver::{ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::time::Duration as Limit;
use ureq::unversioned::transport::{
    ConnectionDetails, Connector, NextTimeout, TcpConnector, Transport, TransportAdapter,
};
use ureq::{Error, Proxy, ProxyProtocol};

use crate::sys::{lookup, thread};

#[derive(Debug)]
pub struct Names;

impl Resolver for Names {
    fn resolve(&self, url: &Uri, _: &Config, timeout: NextTimeout) -> Result<ResolvedSocketAddrs, Error> {
        let address = format!("{}:{}", url.host().unwrap_or_default(), port(url));
        let (sender, answer) = mpsc::channel();
        thread::spawn("resolve", move || drop(sender.send(lookup::socket_addresses(&address))))?;
        let found = answer.recv_timeout(*timeout.after).map_err(|_| Error::Timeout(ureq::Timeout::Resolve))?;
        let mut addresses = self.empty();
        for address in alternate(found.map_err(|_| Error::HostNotFound)?).take(MAX_ADDRESSES) {
            addresses.push(address);
        }
        Ok(addresses)
    }
}

/// Makes the TCP connection, unless the connector before it has one through an HTTP proxy.
#[derive(Debug)]
pub struct Dial;

impl<In: Transport> Connector<In> for Dial {
    type Out = Box<dyn Transport>;

    fn connect(&self, details: &ConnectionDetails, tunnel: Option<In>) -> Result<Option<Self::Out>, Error> {
        Ok(Some(match (tunnel, details.config.proxy()) {
            (Some(tunnel), _) => tunnel.boxed(),
            (None, Some(proxy)) if proxy.protocol() == ProxyProtocol::Socks5h => {
                let addresses = Names.resolve(proxy.uri(), details.config, details.timeout)?;
                let mut stream = TransportAdapter::new(race(details, &addresses)?, details.current_time.clone());
                stream.set_timeout(time_left(details));
                ask_socks(&mut stream, proxy, details.uri)?;
                stream.into_inner()
            }
            (None, _) => race(details, &details.addrs)?,
        }))
    }
}

/// What is left of the time to connect.
pub fn time_left(details: &ConnectionDetails) -> NextTimeout {
    use ureq::unversioned::transport::time::Instant::Exact;
    match (details.timeout.after, details.now, (details.current_time)()) {
        (Limit::Exact(limit), Exact(start), Exact(now)) => {
            NextTimeout { after: Limit::Exact(limit.saturating_sub(now - start)), ..details.timeout }
        }
        _ => details.timeout,
    }
}

/// The first address, then one of the other family, and so on.
pub fn alternate(addresses: Vec<SocketAddr>) -> impl Iterator<Item = SocketAddr> {
    let first = addresses.first().map(SocketAddr::is_ipv6);
    let (one, other): (Vec<_>, Vec<_>) = addresses.into_iter().partition(|it| Some(it.is_ipv6()) == first);
    (0..one.len().max(other.len()))
        .flat_map(move |index| [one.get(index).copied(), other.get(index).copied()])
        .flatten()
}

/// Starts the next attempt when one fails or is slow, and takes the first that succeeds (RFC 8305).
fn race(details: &ConnectionDetails, addresses: &[SocketAddr]) -> Result<Box<dyn Transport>, Error> {
    let (sender, results) = mpsc::channel();
    let mut failures = Vec::new();
    for address in addresses {
        let attempt = attempt(details, *address);
        let sender = sender.clone();
        thread::spawn("connect", move || drop(sender.send(attempt())))?;
        match results.recv_timeout(HEAD_START) {
            Ok(Ok(transport)) => return Ok(transport),
            Ok(Err(error)) => failures.push(error),
            Err(_) => {}
        }
    }
    drop(sender);
    for result in results {
        match result {
            Ok(transport) => return Ok(transport),
            Err(error) => failures.push(error),
        }
    }
    // That the machine lacks one family of addresses says least about the server.
    let lacks_route = |error: &Error| matches!(error, Error::Io(it) if it.kind() == io::ErrorKind::NetworkUnreachable);
    Err(failures.into_iter().min_by_key(lacks_route).unwrap_or(Error::HostNotFound))
}

/// Owns all that it needs, because an attempt that has lost goes on until the time to connect is over.
fn attempt(
    details: &ConnectionDetails,
    address: SocketAddr,
) -> impl FnOnce() -> Result<Box<dyn Transport>, Error> + use<> {
    let uri = details.uri.clone();
    let config = details.config.clone();
    let timeout = time_left(details);
    let current_time = details.current_time.clone();
    let run_connector = details.run_connector.clone();
    let register_shutdown = details.register_shutdown.clone();
    let request_level = details.request_level;
    move || {
        let mut addrs = Names.empty();
        addrs.push(address);
        let details = ConnectionDetails {
            uri: &uri,
            addrs,
            config: &config,
            request_level,
            resolver: &Names,
            now: current_time(),
            timeout,
            current_time,
            run_connector,
            register_shutdown,
        };
        TcpConnector::default().connect(&details, None::<()>)?.map(Transport::boxed).ok_or(Error::ConnectionFailed)
    }
}

/// Has a SOCKS 5 proxy connect to the host of `url` (RFC 1928 and 1929).
fn ask_socks(stream: &mut TransportAdapter, proxy: &Proxy, url: &Uri) -> io::Result<()> {
    let counted = |text: &str| {
        let length = u8::try_from(text.len()).map_err(|_| io::Error::other("a name or password is too long"))?;
        io::Result::Ok([&[length], text.as_bytes()].concat())
    };
    let mut exchange = |message: &[u8], answer_bytes: usize| {
        let mut answer = vec![0; answer_bytes];
        stream.write_all(message).and_then(|()| stream.read_exact(&mut answer)).map(|()| answer)
    };
    match (&exchange(if proxy.username().is_some() { &[5, 2, 0, 2] } else { &[5, 1, 0] }, 2)?[..], proxy.username()) {
        ([5, 0], _) => {}
        ([5, 2], Some(user)) => {
            let login = [vec![1], counted(user)?, counted(proxy.password().unwrap_or_default())?].concat();
            if exchange(&login, 2)?[1] != 0 {
                return Err(io::Error::other("the proxy refuses the login"));
            }
        }
        ([5, _], _) => return Err(io::Error::other("the proxy wants a login")),
        _ => return Err(io::Error::other("the proxy does not speak SOCKS 5")),
    }
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let target = match host.parse() {
        Ok(IpAddr::V4(ip)) => [&[1][..], &ip.octets()].concat(),
        Ok(IpAddr::V6(ip)) => [&[4][..], &ip.octets()].concat(),
        Err(_) => [vec![3], counted(host)?].concat(),
    };
    // The answer ends with an address and a port. Its fifth byte is the first of that address.
    let rest_bytes = match exchange(&[&[5, 1, 0][..], &target, &port(url).to_be_bytes()].concat(), 5)?[..] {
        [5, 0, _, 1, _] => 5,
        [5, 0, _, 4, _] => 17,
        [5, 0, _, 3, length] => usize::from(length) + 2,
        [5, 2, ..] => return Err(io::Error::other("the proxy does not allow it")),
        _ => return Err(io::Error::other("the proxy cannot connect to it")),
    };
    exchange(&[], rest_bytes).map(drop)
}

pub fn port(url: &Uri) -> u16 {
    url.port_u16().unwrap_or(match url.scheme_str() {
        Some("https") => 443,
        Some("socks5h") => 1080,
        _ => 80,
    })
}

const HEAD_START: Duration = Duration::from_millis(250);
/// ureq has room for no more.
const MAX_ADDRESSES: usize = 16;

/// Splits `HOST[:PORT]`. An IPv6 address keeps its brackets.
pub fn split_port(authority: &str) -> (&str, Option<&str>) {
    match authority.rsplit_once(':') {
        Some((host, port)) if !port.contains(']') => (host, Some(port)),
        _ => (authority, None),
    }
}

/// Without the port, and without the brackets of an IPv6 address.
pub fn bare_host(authority: &str) -> &str {
    split_port(authority).0.trim_matches(['[', ']'])
}

pub fn is_loopback(authority: &str) -> bool {
    let host = bare_host(authority);
    host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}
