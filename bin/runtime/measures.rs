//! Tells the node what only the process knows: its clients' requests in the last seconds, and warnings.

use std::collections::VecDeque;
use std::sync::Arc;

use annulus_coordinator::Load;
use annulus_http::Telemetry;
use annulus_node::Measures;
use annulus_security::Security;

/// Rates and percentiles cover this many readings, one per second.
const READINGS: usize = 5;

pub(crate) struct Meter {
    telemetry: Arc<Telemetry>,
    readings: VecDeque<Load>,
}

impl Meter {
    pub(crate) fn new(telemetry: Arc<Telemetry>) -> Meter {
        let readings = VecDeque::from([telemetry.load()]);
        Meter { telemetry, readings }
    }

    /// Call this about once a second.
    pub(crate) fn read(&mut self, security: &Security, has_engine_aside: bool) -> Measures {
        let total = self.telemetry.load();
        let mut warnings = security.view().security.warnings;
        if has_engine_aside {
            let warning = "damaged files were set aside in its data directory; delete them once the node is ready";
            warnings.push(warning.to_owned());
        }
        let measures = Measures {
            uptime: total.window,
            load: total.since(&self.readings[0]),
            total: total.clone(),
            warnings,
        };
        if self.readings.len() == READINGS {
            self.readings.pop_front();
        }
        self.readings.push_back(total);
        measures
    }
}
