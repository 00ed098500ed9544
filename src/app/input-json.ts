/** Serializes the input of an in-process command or query to the JSON text that an HTTP client would send as the body. */
import { HeadraceError } from '../std/errors/errors.ts'
import { jsonDepth } from '../std/json/json-checks.ts'
import { errorMessage } from '../std/errors/thrown-values.ts'
import type { Limits } from './options.ts'

/** Throws 'body-too-deep', 'body-missing' or 'input-invalid'. */
export function serializeInput(owner: string, input: unknown, { jsonDepthMax }: Pick<Limits, 'jsonDepthMax'>): string {
  if (jsonDepth(input, jsonDepthMax) > jsonDepthMax)
    throw new HeadraceError('body-too-deep', `The input of ${owner} is nested more than ${jsonDepthMax} levels deep.`)
  let text: string | undefined
  try {
    text = JSON.stringify(input)
  } catch (error) {
    throw new HeadraceError('input-invalid', `The input of ${owner} cannot be stored as JSON: ${errorMessage(error)}`)
  }
  if (text === undefined) throw new HeadraceError('body-missing', `The ${owner} needs an input.`)
  return text
}
