/** Parses one line of a bulk request, which has the form `{"id": "…", "input": …}`. */
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
import { parseBody } from '../../std/json/json-body.ts'
import { decodeUtf8, parseJson } from '../../std/json/parse-json.ts'
import { checkId } from '../routes/headers.ts'

/** A byte order mark counts as white space. */
export function isBlank(bytes: Buffer): boolean {
  return bytes.toString().trim() === ''
}

/**
 * Returns the error that refuses the whole body, unless its first line is a JSON object. Later lines of a file in
 * another format, such as a JSON array, can happen to be valid, and the file would be applied in part. `isComplete` is
 * false if `bytes` has only the start of a line that is too long.
 */
export function firstLineError(bytes: Buffer, line: number, isComplete: boolean): HeadraceError | null {
  const name = `Line ${line}`
  const refusal = (reason: string): HeadraceError =>
    new HeadraceError('body-not-json', `${reason} No line was applied. Send one JSON object per line, and end each line with LF or CRLF.`)
  try {
    if (isComplete) parseJson(decodeUtf8(bytes, name), name)
  } catch (error) {
    return refusal(errorMessage(error))
  }
  return bytes.toString().trimStart().startsWith('{') ? null : refusal(`${name} is not a JSON object.`)
}

/** Throws the errors of `parseBody`, or 'parameter-invalid', 'id-missing', 'id-invalid' or 'body-missing'. */
export function readLine(bytes: Buffer, depthMax: number): { id: string; input: unknown; tenant?: unknown } {
  const value = parseBody(bytes, depthMax + 1, 'The line')
  if (typeof value !== 'object' || value === null || Array.isArray(value)) {
    throw new HeadraceError('parameter-invalid', 'A line of a bulk request must be an object: {"id": "…", "input": …}.')
  }
  const { id, input, tenant } = value as { id?: unknown; input?: unknown; tenant?: unknown }
  if (id === undefined)
    throw new HeadraceError('id-missing', 'The line has no id: send {"id": "…", "input": …}, with an id that is new for each new command.')
  if (typeof id !== 'string') throw new HeadraceError('id-invalid', 'The id of a line must be a string: put it in double quotes.')
  if (input === undefined) throw new HeadraceError('body-missing', 'The line has no input: send {"id": "…", "input": …}.')
  return { id: checkId(id), input, tenant }
}

/** An empty body is refused, because it is usually the output of an export that has failed. */
export function emptyBodyError(): HeadraceError {
  return new HeadraceError('body-missing', 'The body of the bulk request is empty. Send at least one line: {"id": "…", "input": …}.')
}

export function lineTooLongError(bytesMax: number): HeadraceError {
  return new HeadraceError('line-too-long', `A line may have at most ${bytesMax} bytes. Send shorter lines, or raise lineBytesMax.`)
}
