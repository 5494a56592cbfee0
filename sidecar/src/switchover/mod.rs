//! Planned moves of the role: their triggers ([`request`], [`request_file`], [`drills`]), the move itself ([`state_machine`]), its status ([`status`]), and
//! manual fencing ([`lockout`]). The core decides whether a move is safe.

pub mod drills;
pub mod lockout;
pub mod request;
pub mod request_file;
pub mod state_machine;
pub mod status;

use pbx_api::forecast::Forecast;
use pbx_crds::switchover::SwitchoverStrategy;
use tokio::sync::oneshot;

/// A client asks what a switchover would do.
pub struct ForecastRequest {
    pub question: ForecastQuestion,
    pub reply: oneshot::Sender<Forecast>,
}

/// The switchover that is asked about.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ForecastQuestion {
    pub to: Option<String>,
    pub strategy: Option<SwitchoverStrategy>,
    pub is_drill: bool,
}
