/** Computes and validates the key of a command. Commands with the same key are applied in order. */
import { HeadraceError } from '../std/errors/errors.ts'
import { isStorable } from '../std/text/storable-text.ts'
import { errorMessage } from '../std/errors/thrown-values.ts'
import { describeType, discardPromise } from '../std/options/arguments.ts'
import type { AnyCommand, Identity } from './command.ts'

export const keyBytesMax = 512

/** Takes a validated input. Throws 'key-invalid', or 'handler-failed' if `key()` throws. */
export function keyOf(command: AnyCommand, value: unknown, identity: Identity): string {
  let key: unknown
  try {
    key = command.options.key(value, identity)
  } catch (error) {
    throw new HeadraceError('handler-failed', `key() of command '${command.name}' failed: ${errorMessage(error)}`, { cause: error })
  }
  const text = typeof key === 'number' && Number.isSafeInteger(key) ? String(key) : key
  if (typeof text !== 'string' || text === '' || Buffer.byteLength(text) > keyBytesMax) {
    discardPromise(key)
    throw new HeadraceError(
      'key-invalid',
      `key() of command '${command.name}' returned ${typeof key === 'string' ? `a string of ${Buffer.byteLength(key)} bytes` : typeof key === 'number' ? key : describeType(key)}. It must return a string of 1 to ${keyBytesMax} bytes, or a safe integer.`,
    )
  }
  if (!isStorable(text))
    throw new HeadraceError(
      'key-invalid',
      `key() of command '${command.name}' returned a string with a zero character or an unpaired surrogate: ${JSON.stringify(text)}.`,
    )
  return text
}
