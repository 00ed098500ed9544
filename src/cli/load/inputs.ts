/** Where the inputs of a load run come from: an expression, a generator module, or lines of NDJSON. */
import { createReadStream, existsSync } from 'node:fs'
import type { Readable } from 'node:stream'
import { LineForm } from '../../edge/bulk/format-detection.ts'
import { LineSplitter } from '../../edge/bulk/line-splitter.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { jsonFault } from '../../std/json/json-syntax-error.ts'
import { decoded } from '../../std/json/json-input.ts'
import type { Random } from '../../std/random.ts'
import { isThenable } from '../../std/async/thenable.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import { importFile } from '../../process/app-file.ts'
import { CliError, exitCodes } from '../shell/exit-codes.ts'

/** The input of command `index` as JSON text; null when there are no more. */
export type NextInput = (index: number) => string | null | Promise<string | null>

/** Gives the input of command `i` as plain data; null or undefined ends the run. */
type Generator = (i: number, random: Random) => unknown

export interface InputFlags {
  readonly input?: string
  readonly generator?: string
  readonly from?: string
}

/** Throws 'usage', 'input-invalid', 'file-missing' and 'generator-missing'. */
export async function inputsOf({ input, generator, from }: InputFlags, random: Random): Promise<NextInput> {
  const given = [input, generator, from].filter((source) => source !== undefined).length
  if (given !== 1)
    throw new CliError(
      exitCodes.usage,
      'usage',
      given === 0 ? 'No source of inputs was specified.' : 'More than one source of inputs was specified.',
      'Pass exactly one of --input, --generator and --from.',
    )
  if (input !== undefined) return expressionInputs('--input', input, random)
  if (generator !== undefined) return generated(`The generator ${generator}`, await generatorOf(generator), random)
  const file = from ?? '-'
  if (file !== '-' && !existsSync(file)) throw new CliError(exitCodes.usage, 'file-missing', `There is no file ${file}.`)
  return lineInputs(file)
}

/** Inputs from the text of a JavaScript expression over `i` and `random`, which JSON is, too. Throws 'input-invalid'. */
export function expressionInputs(flag: string, text: string, random: Random): NextInput {
  try {
    return generated(flag, new Function('i', 'random', `return (${text}\n)`) as Generator, random)
  } catch (error) {
    throw new CliError(
      exitCodes.usage,
      'input-invalid',
      `${flag} is not a valid expression: ${errorMessage(error)}.`,
      'Example: { sku: "sku-" + random.zipf(100), quantity: 1 }',
    )
  }
}

async function generatorOf(file: string): Promise<Generator> {
  const { default: exported, generate } = await importFile(file)
  const generator = exported ?? generate
  if (typeof generator === 'function') return generator as Generator
  throw new CliError(exitCodes.usage, 'generator-missing', `${file} exports no function.`, 'export default (i, random) => ({ … })')
}

function generated(what: string, generator: Generator, random: Random): NextInput {
  const textOf = (value: unknown): string | null => (value === null || value === undefined ? null : JSON.stringify(value))
  return (index) => {
    try {
      const value = generator(index, random)
      return isThenable(value) ? Promise.resolve(value).then(textOf) : textOf(value)
    } catch (error) {
      throw new CliError(exitCodes.usage, 'input-invalid', `${what} failed for i = ${index}: ${errorMessage(error)}.`)
    }
  }
}

/** Longest line that is taken. */
const lineBytesMax = 64 * 1024 ** 2

/**
 * Lines of a file, or of standard input for '-', cut as those of a bulk request. Empty lines are passed over.
 * Rejects with 'line-too-long', 'body-not-json' for another form or encoding, and the errors of the file.
 */
function lineInputs(file: string): NextInput {
  const name = file === '-' ? 'Standard input' : file
  const stream: Readable = file === '-' ? process.stdin : createReadStream(file)
  const chunks = stream[Symbol.asyncIterator]() as AsyncIterator<Buffer>
  const splitter = new LineSplitter(lineBytesMax)
  /** Null once a line is JSON. */
  let form: LineForm | null = new LineForm(name)
  let line = 0
  let ended = false

  const current = (): string => {
    const bytes = splitter.text()
    line += 1
    if (form !== null && bytes.length > 0) {
      if (jsonFault(bytes.toString()) === null) form = null
      const refusal = form?.refusal(bytes, line) ?? null
      if (refusal !== null) throw refusal
    }
    return decoded(bytes, { name, line }).trim()
  }

  const buffered = (): string | null => {
    for (let found = splitter.next(); found !== 'more'; found = splitter.next()) {
      if (found === 'too-long') throw new HeadraceError('line-too-long', `${name} has more than ${lineBytesMax} bytes in line ${line + 1}.`)
      const text = current()
      if (text !== '') return text
    }
    return null
  }

  const read = async (): Promise<string | null> => {
    for (;;) {
      const chunk = await chunks.next()
      if (chunk.done === true) {
        ended = true
        const last = splitter.finish() === 'line' ? current() : ''
        return last === '' ? null : last
      }
      splitter.feed(chunk.value)
      const text = buffered()
      if (text !== null) return text
    }
  }
  return () => (ended ? null : (buffered() ?? read()))
}
