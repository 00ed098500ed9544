/**
 * Validates the messages of the command queue against the app's schemas, in a way that lets the supervisor detect a
 * validation that hangs.
 */
import type { Definition } from '../../app/definition.ts'
import type { CommandMessage } from '../../link/contract.ts'
import type { QueueMessage } from '../../components/queue/contract.ts'
import type { ErrorCode } from '../../std/errors/error-table.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { type ValidatedCommand, validateCommand } from '../admission/validate.ts'
import { scopedId } from '../outcome.ts'
import { messageHashOf, type QueueWatch } from './poison-messages.ts'

/** Errors that recur on every attempt. A message with such an error can never be a valid command. */
export const permanentErrorCodes: readonly ErrorCode[] = [
  'message-invalid',
  'message-too-large',
  'body-not-json',
  'body-too-deep',
  'body-too-large',
  'tenant-invalid',
  'id-invalid',
  'caller-unknown',
  'caller-refused',
  'input-invalid',
  'key-invalid',
  'command-unknown',
  'handler-died',
]

/** Like `validateCommand`, but also throws 'handler-died' if validating the message crashed an earlier process. */
export type MessageValidator = (message: Pick<QueueMessage, 'id'>, command: CommandMessage) => ValidatedCommand | Promise<ValidatedCommand>

/** `wasValidated` returns true if this process has already validated the command with the given id. */
export function createMessageValidator(
  { commands, options }: Definition,
  watch: QueueWatch | undefined,
  wasValidated: (id: string) => boolean,
): MessageValidator {
  return (message, command) => {
    // Monitoring costs two heartbeats, so skip it for a command that arrived over HTTP and has already passed its schema.
    if (watch === undefined || wasValidated(scopedId(command.command, command.tenant, command.id)))
      return validateCommand(commands, options, command)
    const name = messageHashOf(message.id)
    if (watch.crashedValidation(name)) throw new HeadraceError('handler-died', "The app's process exited while it was checking this input.")
    return watch.checking(name, command.command, () => validateCommand(commands, options, command))
  }
}
