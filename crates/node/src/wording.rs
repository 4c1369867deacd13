//! Lists, numbers and times in the texts that operators read.

use std::time::Duration;

/// `a`, `a and b`, or `a, b and c`. For names that an operator must act on one by one.
pub(crate) fn all_of(names: &[String]) -> String {
    match names.split_last() {
        Some((last, others)) if !others.is_empty() => format!("{} and {last}", others.join(", ")),
        _ => names.concat(),
    }
}

/// Like [`all_of`], but of a long list, only the first ones are named.
pub(crate) fn and<T: AsRef<str>>(names: impl IntoIterator<Item = T>) -> String {
    const NAMED: usize = 8;
    let mut names: Vec<String> = names.into_iter().map(|name| name.as_ref().to_owned()).collect();
    if names.len() > NAMED + 1 {
        let others = names.split_off(NAMED).len();
        names.push(format!("{others} others"));
    }
    all_of(&names)
}

/// `1 write`, or `2 writes`.
pub(crate) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// A time as people say it, such as `40 seconds` or `3 hours`.
pub(crate) fn roughly(time: Duration) -> String {
    match time.as_secs() {
        0 => "less than a second".to_owned(),
        seconds @ ..120 => counted(seconds, "second"),
        seconds @ ..7200 => counted(seconds / 60, "minute"),
        seconds @ ..172_800 => counted(seconds / 3600, "hour"),
        seconds => counted(seconds / 86_400, "day"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_and_times_read_as_english() {
        assert_eq!(and(["a"]), "a");
        assert_eq!(and(["a", "b", "c"]), "a, b and c");
        let many = (1..=20).map(|number| number.to_string());
        assert_eq!(and(many), "1, 2, 3, 4, 5, 6, 7, 8 and 12 others");
        let times = [0, 1, 119, 120, 7200, 172_800].map(Duration::from_secs).map(roughly);
        let said = [
            "less than a second",
            "1 second",
            "119 seconds",
            "2 minutes",
            "2 hours",
            "2 days",
        ];
        assert_eq!(times, said);
    }
}
