//! The operator's connections: TLS on the plain port, told apart by the first byte. They get the report stream, and no other client can take their places.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use pbx_api::OnDropped;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::places::Place;
use super::server::serve_encrypted;
use crate::kubernetes::operator_trust::OperatorTrust;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// Cheap to clone.
#[derive(Clone)]
pub struct OperatorPort {
    trust: Arc<OperatorTrust>,
    router: Router,
}

impl OperatorPort {
    pub(super) fn new(trust: Arc<OperatorTrust>, router: Router) -> Self {
        Self { trust, router }
    }

    /// Gives `place` up once the client is known to be the operator, whose connection is then never evicted.
    pub(super) async fn serve(
        self,
        socket: TcpStream,
        from: SocketAddr,
        place: Place,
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
