/** Parses one line of a bulk request, which has the form `{"id": "…", "input": …}`. */
import { HeadraceError } from '../../std/errors/errors.ts'
import { parseBody } from '../../std/json/json-body.ts'
import { checkId } from '../routes/headers.ts'

const severalRemedy = 'Put each command on its own line, and end all lines in the same way.'

/** Throws the errors of `parseBody`, or 'parameter-invalid', 'id-missing', 'id-invalid' or 'body-missing'. */
export function readLine(text: Buffer, line: number, depthMax: number): { id: string; input: unknown; tenant?: unknown } {
  const value = parseBody(text, depthMax + 1, { name: 'The line', line, severalRemedy })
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

export function lineTooLongError(bytesMax: number): HeadraceError {
  return new HeadraceError('line-too-long', `A line may have at most ${bytesMax} bytes. Send shorter lines, or raise lineBytesMax.`)
}
