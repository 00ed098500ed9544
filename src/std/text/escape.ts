/**
 * Escapes untrusted text before it is shown to an operator, so that the text cannot start a new line or send control
 * sequences to a terminal. Letters of all scripts and emoji are left unchanged.
 */

/**
 * Matches control characters (C0, DEL and C1), line and paragraph separators, changes of text direction, and unpaired
 * surrogates.
 */
const nonPrintable = /[\p{Cc}\p{Zl}\p{Zp}\p{Bidi_Control}\p{Cs}]/gu

const shortEscapes: Readonly<Record<string, string>> = { '\n': '\\n', '\r': '\\r', '\t': '\\t' }

/**
 * Returns a single line. The escapes are valid in JSON, so single-line output of `JSON.stringify` still parses to the
 * same value.
 */
export function escapeForDisplay(text: string): string {
  return text.replace(nonPrintable, (character) => shortEscapes[character] ?? `\\u${character.charCodeAt(0).toString(16).padStart(4, '0')}`)
}

/** Every line after the first is prefixed with `|`, so that it cannot be mistaken for Headrace's own output. */
export function escapeLines(text: string): string[] {
  return text.split(/\r?\n/).map((line, at) => `${at === 0 ? '' : '  | '}${escapeForDisplay(line)}`)
}

/** The `hooks` option for a pino logger, because pino itself escapes only the C0 control characters. */
export const escapingLogHooks = { streamWrite: (line: string): string => `${escapeForDisplay(line.trimEnd())}\n` }
