//! Saves the TCP connections of a thread that ends, and restores them in the next one.

use std::time::Duration;

use mio::net::TcpStream;
use socket2::SockRef;

use super::{Connection, Connections, Search, Silence, reset_on_close};
use crate::network::proxy::handover::{SavedBackend, SavedConnection, SavedSearch, Store, Stored};
use crate::network::proxy::relay::{INTEREST, Relay};
use crate::network::proxy::run::Source;
use skep_base::sys::time::Instant;

impl Connections {
    pub fn suspend(self, store: &mut Store, now: Instant) -> Vec<SavedConnection> {
        let mut saved = Vec::new();
        for (id, connection) in self.connections {
            let Connection { client, backend, search, accepted_by, is_in_tunnel, upstream, downstream, .. } =
                connection;
            let address = accepted_by.or(search.as_ref().and_then(|search| search.backend));
            let backend = backend.zip(address);
            saved.push(SavedConnection {
                service: *connection.permit.client(),
                client: put(store, client),
                backend: backend.map(|(stream, address)| SavedBackend {
                    socket: put(store, stream),
                    address,
                    is_in_tunnel,
                }),
                search: search.map(|Search { port, client, proxy_protocol, .. }| SavedSearch {
                    port,
                    client,
                    proxy_protocol,
                }),
                upstream: upstream.suspend(store),
                downstream: downstream.suspend(store),
                is_doubted: connection.is_doubted,
                awaits_answer: connection.awaits_answer,
                silent_ms: connection.silence.length(now).as_millis() as u64,
                drain_ms: self.draining.get(&id).map(|limit| limit.since(now).as_millis() as u64),
            });
        }
        saved
    }

    /// Returns `None` if the connection is lost. Otherwise it goes on with the first event of either socket, which epoll(7)
    /// reports for whatever is ready at the registration.
    pub fn resume(&mut self, saved: SavedConnection, store: &mut Store, now: Instant) -> Option<()> {
        let id = Source::next_id(&mut self.next_id, |id| self.connections.contains_key(&id));
        let upstream = Relay::resume(saved.upstream, store, &self.buffers)?;
        let downstream = Relay::resume(saved.downstream, store, &self.buffers)?;
        let client = self.take(store, saved.client, Source::Client(id))?;
        let backend = match saved.backend {
            Some(backend) => Some(self.take(store, backend.socket, Source::Backend(id))?),
            None => None,
        };
        for stream in backend.iter().chain([&client]) {
            SockRef::from(stream).set_linger(None).ok()?;
        }

        let address = saved.backend.map(|backend| backend.address);
        let mut accepted_by = None;
        let mut search = None;
        if let Some(SavedSearch { port, client, proxy_protocol }) = saved.search {
            // The search gets its whole time again, because this node has caused the delay.
            let mut resumed = Search { backend: address, proxy_protocol, ..Search::begin(port, client, now) };
            if address.is_some() {
                resumed.timer = now + resumed.connect_timeout;
            }
            self.timers.insert((resumed.timer, id));
            search = Some(resumed);
        } else if let Some(address) = address {
            self.demand.on_open(address.ip());
            accepted_by = Some(address);
        }
        if let Some(drain_ms) = saved.drain_ms {
            self.draining.insert(id, now + Duration::from_millis(drain_ms));
            // Data that has arrived meanwhile must be read before the connection can count as idle.
            self.next_drain_check = now + super::DRAIN_CHECK_INTERVAL;
        }

        let connection = Connection {
            client,
            backend,
            search,
            accepted_by,
            is_in_tunnel: saved.backend.is_some_and(|backend| backend.is_in_tunnel),
            upstream,
            downstream,
            permit: self.shares.force(saved.service),
            half_closed_at: None,
            is_doubted: saved.is_doubted,
            silence: Silence { since: now, earlier: Duration::from_millis(saved.silent_ms) },
            awaits_answer: saved.awaits_answer,
        };
        self.connections.insert(id, connection);
        Some(())
    }

    fn take(&self, store: &mut Store, stored: Stored, source: Source) -> Option<TcpStream> {
        let mut stream = TcpStream::from_std(store.take(stored)?.into());
        self.registry.register(&mut stream, source.token(), INTEREST).ok()?;
        Some(stream)
    }
}

/// If nobody resumes the connection, its peer must not take the broken stream for a complete one.
fn put(store: &mut Store, stream: TcpStream) -> Stored {
    reset_on_close(&stream);
    store.put(std::net::TcpStream::from(stream))
}
