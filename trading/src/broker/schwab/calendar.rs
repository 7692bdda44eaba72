//! PURE: past trading days, by NYSE Rule 7.2. Schwab reports market hours only from today on.

use time::{
    Date, Duration,
    Weekday::{Friday, Monday, Saturday, Sunday, Thursday},
};

/// Returns the day that follows the last trading day before `today`.
pub(super) fn day_after_last_close(today: Date) -> Date {
    let mut day = today;
    while is_closed(day - Duration::DAY) {
        day -= Duration::DAY;
    }
    day
}

fn is_closed(day: Date) -> bool {
    match (u8::from(day.month()), day.day(), day.weekday()) {
        (_, _, Saturday | Sunday) => true,
        // Holidays on a fixed date, and the weekdays on which they are observed.
        (1, 1, _) | (6, 19, _) | (7, 4, _) | (12, 25, _) => true,
        (1, 2, Monday) | (6, 20, Monday) | (7, 5, Monday) | (12, 26, Monday) => true,
        (6, 18, Friday) | (7, 3, Friday) | (12, 24, Friday) => true,
        // Holidays on a fixed weekday.
        (1 | 2, 15..=21, Monday) | (5, 25.., Monday) | (9, ..=7, Monday) => true,
        (11, 22..=28, Thursday) => true,
        (month @ (3 | 4), date, Friday) => {
            i32::from((month - 3) * 31 + date) + 2 == easter_as_day_of_march(day.year())
        }
        _ => false,
    }
}

/// Computes Easter Sunday by Gauss's formula for the years 1900 to 2099. April 1 is 32.
fn easter_as_day_of_march(year: i32) -> i32 {
    let moon = (19 * (year % 19) + 24) % 30;
    let moon = moon - i32::from(moon >= 28);
    22 + moon + (2 * (year % 4) + 4 * (year % 7) + 6 * moon + 5) % 7
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The dates are those of nyse.com/markets/hours-calendars.
    #[test]
    fn holidays_of_2026() {
        let day = |number| Date::from_ordinal_date(2026, number).unwrap();
        let holidays: Vec<_> = (1..=365)
            .map(day)
            .filter(|it| is_closed(*it) && !matches!(it.weekday(), Saturday | Sunday))
            .map(|it| it.to_string().replace("2026-", ""))
            .collect();
        assert_eq!(
            holidays.join(" "),
            "01-01 01-19 02-16 04-03 05-25 06-19 07-03 09-07 11-26 12-25"
        );
        assert_eq!(day_after_last_close(day(20)), day(17));
        assert_eq!(day_after_last_close(day(21)), day(21));
    }
}
