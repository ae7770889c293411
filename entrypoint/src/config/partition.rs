//! Maps a region to the DNS suffix of its AWS partition (`partitions.json` in the AWS SDKs).

/// Region prefixes and DNS suffixes of the partitions that do not use `amazonaws.com`.
const ELSEWHERE: [(&str, &str); 6] = [
    ("cn-", "amazonaws.com.cn"),
    ("eusc-", "amazonaws.eu"),
    ("us-iso-", "c2s.ic.gov"),
    ("us-isob-", "sc2s.sgov.gov"),
    ("eu-isoe-", "cloud.adc-e.uk"),
    ("us-isof-", "csp.hci.ic.gov"),
];

/// Returns the region's DNS suffix, or `None` if it is `amazonaws.com`.
pub(crate) fn nonstandard_dns_suffix(region: &str) -> Option<&'static str> {
    let found = ELSEWHERE
        .iter()
        .find(|(begins, _)| region.starts_with(begins));
    found.map(|(_, domain)| *domain)
}

/// The URL of a service in this region.
pub(crate) fn aws_service_url(service: &str, region: &str) -> String {
    let domain = nonstandard_dns_suffix(region).unwrap_or("amazonaws.com");
    format!("https://{service}.{region}.{domain}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_partition_has_its_domain() {
        for (region, url) in [
            ("eu-central-1", "https://ecs.eu-central-1.amazonaws.com"),
            ("us-gov-west-1", "https://ecs.us-gov-west-1.amazonaws.com"),
            ("cn-north-1", "https://ecs.cn-north-1.amazonaws.com.cn"),
            ("eusc-de-east-1", "https://ecs.eusc-de-east-1.amazonaws.eu"),
            ("us-iso-east-1", "https://ecs.us-iso-east-1.c2s.ic.gov"),
            ("us-isob-east-1", "https://ecs.us-isob-east-1.sc2s.sgov.gov"),
        ] {
            assert_eq!(aws_service_url("ecs", region), url);
        }
    }
}
