//! The metrics of the health score and of each sensor.

use pbx_support::metrics::{SecondsGauge, register};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The label of a sensor's metrics.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct SensorLabel {
    /// Its name.
    pub sensor: String,
}

/// Health, and what it comes from.
#[derive(Clone)]
pub struct HealthMetrics {
    /// The sum of the sensors' points.
    pub score: Gauge,
    /// 0 Good, 1 Warning, 2 Critical, 3 Failure.
    pub level: Gauge,
    /// 1 while a sensor fails.
    pub sensor_failing: Family<SensorLabel, Gauge>,
    /// 1 while a sensor cannot parse the answer that it gets.
    pub sensor_unreadable: Family<SensorLabel, Gauge>,
    /// The sensors' numeric readings.
    pub sensor_values: Family<SensorLabel, SecondsGauge>,
}

impl HealthMetrics {
    /// Registers the metrics.
    pub fn new(metrics_registry: &mut Registry) -> Self {
        Self {
            score: register(
                metrics_registry,
                "health_score",
                "Sum of the sensors' points; higher is worse",
            ),
            level: register(
                metrics_registry,
                "health_level",
                "Level of this node's health: 0 Good, 1 Warning, 2 Critical, 3 Failure",
            ),
            sensor_failing: register(
                metrics_registry,
                "sensor_failing",
                "1 for a sensor that is unhealthy",
            ),
            sensor_unreadable: register(
                metrics_registry,
                "sensor_unreadable",
                "1 for a sensor that does not understand Asterisk's answer",
            ),
            sensor_values: register(
                metrics_registry,
                "sensor_value",
                "What a sensor read, in its own unit",
            ),
        }
    }

    /// Shows what a sensor read.
    pub fn record_sensor(
        &self,
        name: &str,
        is_failing: bool,
        is_unreadable: bool,
        value: Option<f64>,
    ) {
        let label = SensorLabel {
            sensor: name.to_owned(),
        };
        let failing = self.sensor_failing.get_or_create(&label);
        failing.set(i64::from(is_failing));
        let unreadable = self.sensor_unreadable.get_or_create(&label);
        unreadable.set(i64::from(is_unreadable));
        if let Some(value) = value {
            self.sensor_values.get_or_create(&label).set(value);
        }
    }
}
