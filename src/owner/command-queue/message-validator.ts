/** Checks the messages of the queue in front by the schemas of the app, where a hang is seen. */
import type { Definition } from '../../app/definition.ts'
import type { CommandMessage } from '../../link/contract.ts'
import type { QueueMessage } from '../../queue/contract.ts'
import type { ErrorCode } from '../../std/errors/error-table.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { type ValidatedCommand, validateCommand } from '../admission/validate.ts'
import { scopedId } from '../outcome.ts'
import { messageHashOf, type QueueWatch } from './poison-messages.ts'

/** Errors that a message meets again however often it is tried: it can never be a command. */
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

/** As `validateCommand` of owner/admission/validate.ts; throws 'handler-died', too. */
export type MessageValidator = (message: Pick<QueueMessage, 'id'>, command: CommandMessage) => ValidatedCommand | Promise<ValidatedCommand>

/** `wasValidated` tells by the id of a command whether this process has checked it before. */
export function createMessageValidator(
  { commands, options }: Definition,
  watch: QueueWatch | undefined,
  wasValidated: (id: string) => boolean,
): MessageValidator {
  return (message, command) => {
    // The two signs of a check would cost each command that comes over HTTP, and has come through its schema already.
    if (watch === undefined || wasValidated(scopedId(command.command, command.tenant, command.id)))
      return validateCommand(commands, options, command)
    const name = messageHashOf(message.id)
    if (watch.crashedValidation(name)) throw new HeadraceError('handler-died', "The app's process exited while it was checking this input.")
    return watch.checking(name, command.command, () => validateCommand(commands, options, command))
  }
}
