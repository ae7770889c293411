//! Reads the alarms in a status. Those of a newer task can have names that this release does not know.

use planner::alarms::ActiveAlarm;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};

#[derive(Deserialize)]
#[serde(untagged)]
enum Raised {
    Known(ActiveAlarm),
    Unknown(IgnoredAny),
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Vec<ActiveAlarm>, D::Error> {
    let known = |alarm| match alarm {
        Raised::Known(alarm) => Some(alarm),
        Raised::Unknown(_) => None,
    };
    let all = Vec::<Raised>::deserialize(from)?;
    Ok(all.into_iter().filter_map(known).collect())
}

#[cfg(test)]
mod tests {
    use planner::alarms::AlarmName;
    use serde_json::json;

    use super::*;
    use crate::runtime::status::Status;

    #[test]
    fn an_alarm_that_a_reader_does_not_know_does_not_hide_the_status() {
        let mut status = crate::api::control_port::tests::shared_status().status;
        status.active_alarms = vec![ActiveAlarm::new(AlarmName::JobStalled, "known")];
        let mut sent = serde_json::to_value(&status).unwrap();
        let raised = sent["raised"].as_array_mut().unwrap();
        assert_eq!(*raised, [json!({"name": "job_stalled", "text": "known"})]);
        raised.push(json!({"name": "from_the_future", "text": "newer"}));
        let read: Status = serde_json::from_value(sent).unwrap();
        assert_eq!(read.active_alarms, status.active_alarms);
    }
}
