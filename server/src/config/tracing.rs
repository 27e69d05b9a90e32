//! Configuration of OpenTelemetry distributed tracing.

use super::settings::Settings;

/// The distributed tracing settings: the address of the OpenTelemetry collector, the trace
/// attributes, and the sampling rate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tracing {
    /// The collector's host and port (`--distributed-tracing-address`).
    pub address: String,
    /// The service name to report (`--distributed-tracing-service-name`).
    pub service_name: String,
    /// The instance ID to report (`--distributed-tracing-instance-id`), or empty for none.
    pub instance_id: String,
    /// The number of requests to sample per million (`--distributed-tracing-sampling-rate`).
    /// Applies only if the caller made no sampling decision.
    pub sampled_of_a_million: u32,
}

impl Tracing {
    /// Reads the already validated tracing flags. Returns `None` if tracing is disabled.
    pub(super) fn new(settings: &Settings) -> Option<Self> {
        let rate = settings.signed("distributed-tracing-sampling-rate");
        settings.bool("enable-distributed-tracing").then(|| Self {
            address: settings.text("distributed-tracing-address"),
            service_name: settings.text("distributed-tracing-service-name"),
            instance_id: settings.text("distributed-tracing-instance-id"),
            sampled_of_a_million: u32::try_from(rate)
                .expect("`checks::check` validated the sampling rate"),
        })
    }
}
