//! Internal. Go's classes of characters.

use icu_properties::CodePointMapData;
use icu_properties::props::{GeneralCategory, GeneralCategoryGroup};

/// Go's `unicode.IsPrint`: letters, marks, numbers, punctuation, symbols and the ASCII space.
pub fn is_printable(character: char) -> bool {
    if character.is_ascii() {
        return !character.is_ascii_control();
    }

    let category = CodePointMapData::<GeneralCategory>::new().get(character);
    !GeneralCategoryGroup::Separator.contains(category) && !GeneralCategoryGroup::Other.contains(category)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_are_printable_and_separators_and_controls_are_not() {
        for character in [' ', '"', '\\', '~', 'é', '\u{301}', '\u{fe0f}', '日', '€', '🦀'] {
            assert!(is_printable(character), "{character:?}");
        }
        for character in ['\0', '\n', '\u{7f}', '\u{a0}', '\u{ad}', '\u{200b}', '\u{2028}', '\u{e000}', '\u{10ffff}'] {
            assert!(!is_printable(character), "{character:?}");
        }
    }
}
