/**
 * Distinguishes a file that is not NDJSON at all from an NDJSON file with an invalid line.
 *
 * Some lines of a JSON array or of a Markdown code block happen to be valid NDJSON lines. If only the invalid lines of
 * such a file failed, the file would be partially applied. So the code that reads the file passes each failed line to
 * the detector, until a line has been accepted. If a failed line indicates another format, the whole file is refused.
 * No line has been applied at that point.
 */
import { signatureFault } from '../../std/json/encoding.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { findJsonSyntaxError } from '../../std/json/json-syntax-error.ts'

const prettyPrinted = {
  what: 'an object is spread over several lines (pretty-printed)',
  remedy: 'Write each object on one line, for example with: jq -c .',
}

/** The number of characters at the end of a line that are searched for a trailing comma and comment after the object. */
const endCharactersMax = 200

export class FormatDetector {
  readonly #name: string
  /** The previous line, if it was an incomplete JSON value. Otherwise null. */
  #unfinished: string | null = null

  /** `name` is the subject of the error message, such as 'The body'. */
  constructor(name: string) {
    this.#name = name
  }

  /**
   * Returns null if only this line fails. `isComplete` is false if `line` has only the first bytes of a line that is
   * too long.
   */
  refusal(line: Buffer, number: number, isComplete = true): HeadraceError | null {
    const found = this.#detect(line, isComplete)
    if (found === null) return null
    const message = `${this.#name} is not NDJSON at line ${number}: ${found.what}. No line was applied. ${found.remedy}`
    return new HeadraceError('body-not-json', message)
  }

  #detect(line: Buffer, isComplete: boolean): { readonly what: string; readonly remedy: string } | null {
    const previousLine = this.#unfinished
    this.#unfinished = null
    const signature = signatureFault(line)
    if (signature !== null) return signature
    const text = line.toString('utf8').trim()
    if (/^(?:```|~~~)|^[^{].*```\w*$/.test(text)) return { what: 'a Markdown fence surrounds the lines', remedy: 'Remove the fence lines.' }
    if (/^\[\s*(?:[{\]#]|\/[/*]|$)/.test(text) || /^\{\s*"(?!input")[^"]*"\s*:\s*\[\s*\{.*\},$/.test(text))
      return { what: 'a JSON array begins', remedy: "Write each element on one line, for example with: jq -c '.[]'" }
    // A carriage return inside brackets does not end a line. So a pretty-printed file with CR line endings arrives as a single line.
    if (text.startsWith('{\r')) return prettyPrinted
    if (!isComplete) return null
    if (previousLine !== null && (findJsonSyntaxError(`${previousLine}\n${text}`)?.kind ?? 'unfinished') === 'unfinished')
      return prettyPrinted
    const end = text.slice(-endCharactersMax)
    const comma = end.search(/(?<=\}) *, *(?:(?:\/\/|#).*)?$/)
    if (comma >= 0 && findJsonSyntaxError(text.slice(0, comma - end.length)) === null)
      return { what: 'a comma follows the object, as in a JSON array', remedy: 'Remove the commas between the lines.' }
    // Append a line feed, so that a line that ends inside a string or a literal counts as invalid instead of incomplete.
    if (findJsonSyntaxError(`${text}\n`)?.kind !== 'unfinished') return null
    if (text === '{' || text.endsWith('[')) return prettyPrinted
    // The line ends inside a JSON value. The next line shows whether it is truncated or continued.
    this.#unfinished = text
    return null
  }
}
