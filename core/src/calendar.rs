//! Human-readable timestamps.

use crate::time::WallTime;

/// Formats as `2026-01-31T23:59:59.123Z`, using Howard Hinnant's `civil_from_days`.
pub fn utc(time: WallTime) -> String {
    let (seconds, millis) = (time.0.div_euclid(1_000_000_000), time.0.rem_euclid(1_000_000_000) / 1_000_000);
    let (days, second) = (seconds.div_euclid(86_400), seconds.rem_euclid(86_400));
    // Years begin in March here, so that a leap day is the last day of its year.
    let shifted = days + 719_468;
    let (era, day_of_era) = (shifted.div_euclid(146_097), shifted.rem_euclid(146_097));
    let year_of_era = (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month_from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
    let month = if month_from_march < 10 { month_from_march + 3 } else { month_from_march - 9 };
    let year = year_of_era + era * 400 + i64::from(month <= 2);
    let (hour, minute, second) = (second / 3_600, second / 60 % 60, second % 60);
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{millis:03}Z")
}

/// The inverse of [`utc`]. It accepts no other form.
pub fn parse_utc(text: &str) -> Option<WallTime> {
    let mut numbers =
        text.split(['-', 'T', ':', '.', 'Z']).map(|digits| digits.parse::<u16>().ok().map(i64::from));
    let mut next = || numbers.next().flatten();
    let [year, month, day, hour, minute, second, millis] =
        [next()?, next()?, next()?, next()?, next()?, next()?, next()?];
    let year = year - i64::from(month <= 2);
    let day_of_year = (153 * ((month + 9) % 12) + 2) / 5 + day - 1;
    let days = 365 * year + year / 4 - year / 100 + year / 400 + day_of_year - 719_468;
    let seconds = ((days * 24 + hour) * 60 + minute) * 60 + second;
    let time = WallTime((seconds * 1_000 + millis).checked_mul(1_000_000)?);
    (utc(time) == text).then_some(time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_formatted_timestamps_are_parsed() {
        for time in (0..5_000).map(|step| WallTime(step * 987_654_321 * 1_000_000)) {
            assert_eq!(parse_utc(&utc(time)), Some(time));
        }
        for text in ["", "2023-02-29T00:00:00.000Z", "2024-3-01T00:00:00.000Z", "65535-01-01T00:00:00.000Z"] {
            assert_eq!(parse_utc(text), None, "{text}");
        }
    }

    #[test]
    fn formats_timestamps_as_rfc_3339() {
        let seconds = |seconds: i64, millis: i64| utc(WallTime(seconds * 1_000_000_000 + millis * 1_000_000));
        assert_eq!(seconds(0, 0), "1970-01-01T00:00:00.000Z");
        assert_eq!(seconds(-1, 1), "1969-12-31T23:59:59.001Z");
        assert_eq!(seconds(951_782_399, 7), "2000-02-28T23:59:59.007Z");
        assert_eq!(seconds(951_782_400, 0), "2000-02-29T00:00:00.000Z");
        assert_eq!(seconds(1_709_251_200, 999), "2024-03-01T00:00:00.999Z");
        assert_eq!(seconds(4_107_542_400, 0), "2100-03-01T00:00:00.000Z");
    }
}
