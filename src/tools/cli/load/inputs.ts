/** The sources of inputs for a load test: a JavaScript expression, a generator module, or lines of NDJSON. */
import { createReadStream, existsSync } from 'node:fs'
import type { Readable } from 'node:stream'
import { LineSplitter } from '../../../edge/bulk/line-splitter.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { decodeUtf8, parseJson } from '../../../std/json/parse-json.ts'
import type { Random } from '../../../std/random.ts'
import { isThenable } from '../../../std/async/thenable.ts'
import { errorMessage } from '../../../std/errors/thrown-values.ts'
import { importFile } from '../../../process/app-file.ts'
import { CliError, exitCodes, usageError } from '../shell/exit-codes.ts'

/** Returns the input of command `index` as JSON text, or null if there are no more inputs. */
export type NextInput = (index: number) => string | null | Promise<string | null>

/** Returns the input of command `i` as plain data. Returning null or undefined ends the load test. */
type InputGenerator = (i: number, random: Random) => unknown

export interface InputFlags {
  readonly input?: string
  readonly generator?: string
  readonly from?: string
}

/** Throws 'usage', 'input-invalid', 'file-missing' or 'generator-missing'. */
export async function openInputs({ input, generator, from }: InputFlags, random: Random): Promise<NextInput> {
  const sourceCount = [input, generator, from].filter((source) => source !== undefined).length
  if (sourceCount !== 1)
    throw usageError(
      sourceCount === 0 ? 'No source of inputs was specified.' : 'More than one source of inputs was specified.',
      'Pass exactly one of --input, --generator and --from.',
    )
  if (input !== undefined) return expressionInputs('--input', input, random)
  if (generator !== undefined) return generatorInputs(`The generator ${generator}`, await loadGenerator(generator), random)
  const file = from ?? '-'
  if (file !== '-' && !existsSync(file)) throw new CliError(exitCodes.usage, 'file-missing', `There is no file ${file}.`)
  return lineInputs(file)
}

/** The expression may use the variables `i` and `random`. JSON text is also an expression. Throws 'input-invalid'. */
export function expressionInputs(flag: string, text: string, random: Random): NextInput {
  try {
    return generatorInputs(flag, new Function('i', 'random', `return (${text}\n)`) as InputGenerator, random)
  } catch (error) {
    throw new CliError(
      exitCodes.usage,
      'input-invalid',
      `${flag} is not a valid expression: ${errorMessage(error)}.`,
      'Example: { sku: "sku-" + random.zipf(100), quantity: 1 }',
    )
  }
}

async function loadGenerator(file: string): Promise<InputGenerator> {
  const { default: exported, generate } = await importFile(file)
  const generator = exported ?? generate
  if (typeof generator === 'function') return generator as InputGenerator
  throw new CliError(exitCodes.usage, 'generator-missing', `${file} exports no function.`, 'export default (i, random) => ({ … })')
}

function generatorInputs(label: string, generator: InputGenerator, random: Random): NextInput {
  const toJson = (value: unknown): string | null => (value === null || value === undefined ? null : JSON.stringify(value))
  return (index) => {
    try {
      const value = generator(index, random)
      return isThenable(value) ? Promise.resolve(value).then(toJson) : toJson(value)
    } catch (error) {
      throw new CliError(exitCodes.usage, 'input-invalid', `${label} failed for i = ${index}: ${errorMessage(error)}.`)
    }
  }
}

const lineBytesMax = 64 * 1024 ** 2

/**
 * Reads one input per line from a file, or from standard input if `file` is '-'. Lines are split in the same way as in
 * a bulk request, and empty lines are skipped.
 *
 * Reading rejects with 'line-too-long', with 'body-not-json' at a line that is not UTF-8 or not JSON, with
 * 'body-missing' if the file has no input, or with the file's I/O error.
 */
function lineInputs(file: string): NextInput {
  const name = file === '-' ? 'Standard input' : file
  const stream: Readable = file === '-' ? process.stdin : createReadStream(file)
  const chunks = stream[Symbol.asyncIterator]() as AsyncIterator<Buffer>
  const splitter = new LineSplitter(lineBytesMax)
  let line = 0
  let hasInput = false
  let ended = false

  const takeLine = (): string => {
    line += 1
    const lineName = `${name}, line ${line},`
    const text = decodeUtf8(splitter.line, lineName).trim()
    if (text === '') return text
    // An invalid input at the start of a bulk request would make the node refuse the request's other inputs too.
    parseJson(text, lineName)
    hasInput = true
    return text
  }

  const nextBufferedLine = (): string | null => {
    for (let found = splitter.next(); found !== 'more'; found = splitter.next()) {
      if (found === 'too-long') throw new HeadraceError('line-too-long', `${name} has more than ${lineBytesMax} bytes in line ${line + 1}.`)
      const text = takeLine()
      if (text !== '') return text
    }
    return null
  }

  const read = async (): Promise<string | null> => {
    for (;;) {
      const chunk = await chunks.next()
      if (chunk.done === true) {
        ended = true
        const last = splitter.finish() === 'line' ? takeLine() : ''
        if (!hasInput) throw new HeadraceError('body-missing', `${name} is empty. Write one JSON input per line.`)
        return last === '' ? null : last
      }
      splitter.feed(chunk.value)
      const text = nextBufferedLine()
      if (text !== null) return text
    }
  }
  return () => (ended ? null : (nextBufferedLine() ?? read()))
}
