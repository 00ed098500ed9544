/**
 * Returns true if databases can store the text unchanged. Some databases truncate a text at a NUL character, and an
 * unpaired surrogate cannot be encoded in UTF-8.
 */
export function isStorable(text: string): boolean {
  return !text.includes('\0') && text.isWellFormed()
}
