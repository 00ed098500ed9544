/**
 * How text that others chose is shown to an operator: it begins no line, and
 * gives a terminal no orders. Letters of every script and emoji stay as they are.
 */

/** C0, DEL and C1; separators of lines and paragraphs; what turns the direction of writing; half a surrogate pair. */
const nonPrintable = /[\p{Cc}\p{Zl}\p{Zp}\p{Bidi_Control}\p{Cs}]/gu

const shortEscapes: Readonly<Record<string, string>> = { '\n': '\\n', '\r': '\\r', '\t': '\\t' }

/**
 * A text on one line, with escapes for what is not seen. They are the escapes of
 * JSON, so what `JSON.stringify` has put on one line parses to the same value.
 */
export function escapeForDisplay(text: string): string {
  return text.replace(nonPrintable, (character) => shortEscapes[character] ?? `\\u${character.charCodeAt(0).toString(16).padStart(4, '0')}`)
}

/** For a text that is read in lines, such as a stack. A bar before each further line tells it from a line of ours. */
export function escapeLines(text: string): string[] {
  return text.split(/\r?\n/).map((line, at) => `${at === 0 ? '' : '  | '}${escapeForDisplay(line)}`)
}

/** The `hooks` of a pino logger, which by itself escapes only C0. */
export const escapingLogHooks = { streamWrite: (line: string): string => `${escapeForDisplay(line.trimEnd())}\n` }
