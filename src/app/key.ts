/** The key of a command: what orders it. */
import { HeadraceError } from '../std/errors.ts'
import { isStorable } from '../std/text.ts'
import { errorMessage } from '../std/thrown.ts'
import type { AnyCommand, Identity } from './command.ts'

const keyBytesMax = 512

/** What `key()` of the command gives for a checked input. Throws 'key-invalid', and 'handler-failed' when it throws. */
export function keyOf(command: AnyCommand, value: unknown, from: Identity): string {
  let key: unknown
  try {
    key = command.options.key(value, from)
  } catch (error) {
    throw new HeadraceError('handler-failed', `key() of command '${command.name}' failed: ${errorMessage(error)}`, { cause: error })
  }
  const text = typeof key === 'number' && Number.isSafeInteger(key) ? String(key) : key
  if (typeof text !== 'string' || text === '' || Buffer.byteLength(text) > keyBytesMax) {
    throw new HeadraceError(
      'key-invalid',
      `key() of command '${command.name}' gave ${typeof key === 'string' ? `a text of ${Buffer.byteLength(key)} bytes` : String(key)}: it must be a text of 1 to ${keyBytesMax} bytes, or a safe integer.`,
    )
  }
  if (!isStorable(text))
    throw new HeadraceError(
      'key-invalid',
      `key() of command '${command.name}' gave a text with a zero character or half a surrogate pair: ${JSON.stringify(text)}.`,
    )
  return text
}
