/**
 * Tells a file that is not NDJSON at all from one with a wrong line.
 *
 * Some lines of an array, or of a fenced block, are right by chance. If wrong
 * lines failed alone there, a part of the file would be applied. So the reader
 * shows each line that fails here, until it has accepted one; a line that shows
 * another form refuses the whole file, of which nothing is applied by then.
 */
import { signatureFault } from '../../std/json/encoding.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { findJsonSyntaxError } from '../../std/json/json-syntax-error.ts'

const prettyPrinted = {
  what: 'an object is spread over several lines (pretty-printed)',
  remedy: 'Write each object on one line, for example with: jq -c .',
}

/** The end of a line in which a comma and a comment behind its object are looked for. */
const endCharactersMax = 200

export class FormatDetector {
  readonly #name: string
  /** The last line, when it was JSON that had not ended. */
  #unfinished: string | null = null

  /** `name` begins the message: 'The body'. */
  constructor(name: string) {
    this.#name = name
  }

  /** The refusal of the whole file; null when the line fails alone. `isComplete` is false for the first bytes of a line that is too long. */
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
    // Carriage returns inside brackets end no line, so such a file comes as one line.
    if (text.startsWith('{\r')) return prettyPrinted
    if (!isComplete) return null
    if (previousLine !== null && (findJsonSyntaxError(`${previousLine}\n${text}`)?.kind ?? 'unfinished') === 'unfinished')
      return prettyPrinted
    const end = text.slice(-endCharactersMax)
    const comma = end.search(/(?<=\}) *, *(?:(?:\/\/|#).*)?$/)
    if (comma >= 0 && findJsonSyntaxError(text.slice(0, comma - end.length)) === null)
      return { what: 'a comma follows the object, as in a JSON array', remedy: 'Remove the commas between the lines.' }
    // With the line feed, a line that ends inside a string or a word is wrong, not unfinished.
    if (findJsonSyntaxError(`${text}\n`)?.kind !== 'unfinished') return null
    if (text === '{' || text.endsWith('[')) return prettyPrinted
    // Cut off, or continued: the next line tells.
    this.#unfinished = text
    return null
  }
}
