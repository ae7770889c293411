//! The status page at `/` of the control port. It is a single static file without external resources, and loads its
//! data from `/v1/overview` with an API key that the user enters once.

/// The page's markup, including its script and styles.
pub const HTML: &str = include_str!("page/page.html");

/// The Content-Security-Policy: only inline script and styles, and requests to the page's own origin.
pub const POLICY: &str = "default-src 'none'; script-src 'unsafe-inline'; style-src 'unsafe-inline'; \
                          connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; \
                          frame-ancestors 'none'";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_is_small_and_self_contained() {
        assert!(HTML.len() < 150_000, "{}", HTML.len());
        for foreign in ["http://", "https://", "src=", "@import", "url("] {
            let html = HTML.replace("http://www.w3.org/2000/svg", "");
            assert!(!html.contains(foreign), "{foreign}");
        }
    }

    #[test]
    fn names_never_become_markup() {
        for way in [
            "innerHTML",
            "outerHTML",
            "insertAdjacentHTML",
            "document.write",
            "eval(",
        ] {
            assert!(!HTML.contains(way), "{way}");
        }
    }
}
