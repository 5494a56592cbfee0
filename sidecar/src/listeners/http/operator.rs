//! The operator's connections: TLS on the plain port, told apart by the first byte. They get the report stream, and no other client can take their places.

use std::collections::HashSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use pbx_api::OnDropped;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::server::serve_encrypted;
use crate::kubernetes::operator_trust::OperatorTrust;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// Addresses that may try a handshake at a time while the port has all the connections that it takes.
const SPARE_PLACES: usize = 256;

/// Cheap to clone.
#[derive(Clone)]
pub struct OperatorPort {
    trust: Arc<OperatorTrust>,
    router: Router,
    spare_places: Arc<Mutex<HashSet<IpAddr>>>,
}

/// One for each address, so that a flood from a few does not keep the operator out.
pub struct SparePlace(Arc<Mutex<HashSet<IpAddr>>>, IpAddr);

impl Drop for SparePlace {
    fn drop(&mut self) {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .remove(&self.1);
    }
}

impl OperatorPort {
    pub(super) fn new(trust: Arc<OperatorTrust>, router: Router) -> Self {
        Self {
            trust,
            router,
            spare_places: Arc::default(),
        }
    }

    pub(super) fn spare_place(&self, from: IpAddr) -> Option<SparePlace> {
        let mut taken = self
            .spare_places
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let is_free = taken.len() < SPARE_PLACES && taken.insert(from);
        is_free.then(|| SparePlace(self.spare_places.clone(), from))
    }

    /// Gives `place` up once the client is known to be the operator.
    pub(super) async fn serve(
        self,
        socket: TcpStream,
        from: SocketAddr,
        place: impl Send,
        on_dropped: &OnDropped,
    ) {
        let Ok(Ok((stream, key))) = timeout(HANDSHAKE_TIMEOUT, self.trust.key.accept(socket)).await
        else {
            self.trust.on_failed_handshake();
            return on_dropped.report("TlsHandshake");
        };
        if self.trust.is_operator(&key).await {
            drop(place);
            return serve_encrypted(stream, from, self.router).await;
        }
        on_dropped.report("NotTheOperator");
        let refusal = Router::new().fallback(StatusCode::FORBIDDEN);
        let _ = timeout(HANDSHAKE_TIMEOUT, serve_encrypted(stream, from, refusal)).await;
    }
}
