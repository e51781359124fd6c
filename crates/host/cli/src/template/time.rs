//! Formats times for `--format` templates as Go does, so that the output matches Docker's. All times are whole seconds
//! in UTC.

use std::time::UNIX_EPOCH;

const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];
/// The weekdays, starting with Thursday because 1970-01-01 was a Thursday.
const WEEKDAYS: [&str; 7] = ["Thursday", "Friday", "Saturday", "Sunday", "Monday", "Tuesday", "Wednesday"];
/// Go's zero time, 0001-01-01 00:00:00 UTC, as a Unix timestamp. cnm prints this placeholder as the creation time of a
/// network that has no configuration file.
const ZERO_TIME: i64 = -62_135_596_800;
const SECONDS_PER_DAY: i64 = 86_400;

/// Converts a time like `2026-12-18T16:38:19Z` to `2026-12-18 16:38:19 +0000 UTC`.
pub(crate) fn go_time(time: &str) -> String {
    time.strip_suffix('Z').map_or_else(|| time.to_owned(), |time| format!("{} +0000 UTC", time.replace('T', " ")))
}

/// Converts the output of [`go_time`] back to RFC 3339.
pub(super) fn rfc3339(time: &str) -> String {
    time.replace(" +0000 UTC", "Z").replace(' ', "T")
}

/// Converts the output of [`go_time`] to a Unix timestamp. Returns [`ZERO_TIME`] if the time is invalid or before 1970.
pub(super) fn unix_seconds(time: &str) -> i64 {
    let since_epoch =
        humantime::parse_rfc3339(&rfc3339(time)).ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    since_epoch.and_then(|since_epoch| since_epoch.as_secs().try_into().ok()).unwrap_or(ZERO_TIME)
}

/// Formats `time`, an output of [`go_time`], like Go's `Time.Format`. Returns `None` if `time` is invalid.
///
/// As in Go, `layout` describes the format by example: it shows how the fixed time 2006-01-02 15:04:05 would be
/// printed. So the layout `02.01.2006` means day.month.year.
pub(super) fn format(time: &str, mut layout: &str) -> Option<String> {
    let numbers: Vec<usize> = time.split(['-', ' ', ':']).map_while(|part| part.parse().ok()).collect();
    let [year, month, day, hour, minute, second, ..] = numbers[..] else { return None };
    let month_name = MONTHS.get(month.checked_sub(1)?)?;
    let weekday = WEEKDAYS.get(usize::try_from(unix_seconds(time).div_euclid(SECONDS_PER_DAY).rem_euclid(7)).ok()?)?;
    let two_digits = |number: usize| format!("{number:02}");
    let hour_of_12 = (hour + 11) % 12 + 1;
    let am_or_pm = if hour < 12 { "AM" } else { "PM" };

    let texts = [
        ("January", *month_name),
        ("Jan", &month_name[..3]),
        ("Monday", weekday),
        ("Mon", &weekday[..3]),
        ("PM", am_or_pm),
        ("MST", "UTC"),
        ("Z07:00", "Z"),
        ("Z0700", "Z"),
        ("-07:00", "+00:00"),
        ("-0700", "+0000"),
        (".999999999", ""),
        (".999999", ""),
        (".999", ""),
    ];
    // The first match wins, so a layout element must come before its own prefixes: `2006` before `2`.
    let mut replacements = Vec::from(texts.map(|(part, text)| (part, text.to_owned())));
    replacements.extend([("2006", format!("{year:04}")), ("15", two_digits(hour)), ("06", two_digits(year % 100))]);
    replacements.extend([("pm", am_or_pm.to_lowercase()), ("_2", format!("{day:2}"))]);
    // These elements have two forms: `01` prints the month with a leading zero, and `1` prints it without.
    for (padded, number) in [("01", month), ("02", day), ("03", hour_of_12), ("04", minute), ("05", second)] {
        replacements.extend([(padded, two_digits(number)), (&padded[1..], number.to_string())]);
    }

    let mut printed = String::new();
    while let Some(letter) = layout.chars().next() {
        let (part, text) = match replacements.iter().find(|(part, _)| layout.starts_with(part)) {
            Some((part, text)) => (*part, text.as_str()),
            None => (&layout[..letter.len_utf8()], &layout[..letter.len_utf8()]),
        };
        printed.push_str(text);
        layout = &layout[part.len()..];
    }
    Some(printed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layouts_work_as_in_go() {
        let time = go_time("2026-12-08T16:38:09Z");
        for (layout, expected) in [
            ("2006-01-02T15:04:05.999999999Z07:00", "2026-12-08T16:38:09Z"),
            ("Mon Jan _2 15:04:05 MST 2006", "Tue Dec  8 16:38:09 UTC 2026"),
            ("Monday, 2 January 06, 3:04PM -0700", "Tuesday, 8 December 26, 4:38PM +0000"),
        ] {
            assert_eq!(format(&time, layout).unwrap(), expected);
        }
        assert_eq!(format(&go_time("0001-01-01T00:00:00Z"), "Mon 2006").unwrap(), "Mon 0001");
    }
}
