/**
 * Accepting is pure: a message becomes a checked command, or an error that says
 * what is wrong with it. Nothing is kept, counted or looked up here.
 */
import { type AnyCommand, unknownCommand } from '../../app/command.ts'
import { checkTenant } from '../../app/identify.ts'
import { keyOf } from '../../app/command-key.ts'
import type { Limits } from '../../app/options.ts'
import { validateCaller, validateCommandInput } from '../../app/validate.ts'
import type { CommandAddress, CommandMessage } from '../../link/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { parseJson } from '../../std/json/json-input.ts'
import { digestOfJson } from '../../std/json/json-digest.ts'
import { scopedId } from '../outcome.ts'

const idPattern = /^[\x21-\x7e]{1,128}$/

/** What the schemas of a command made of its input and its caller. */
export interface ValidatedInput {
  readonly value: unknown
  readonly caller: unknown
}

export interface ValidatedCommand extends ValidatedInput {
  readonly command: AnyCommand
  readonly key: string
  /** Unique in all of home. */
  readonly id: string
  readonly digest: string
  /** In milliseconds since 1970. */
  readonly acceptedAt: number
}

/** A command that was checked when it was accepted, and whose schemas are asked again when it is applied. */
export interface AcceptedCommand extends Omit<ValidatedCommand, 'command' | keyof ValidatedInput> {
  /** Null when the app has no such command any more. */
  readonly command: AnyCommand | null
}

/**
 * Checks a message. The answer is a promise only when a schema of the command
 * has checks that take time. Throws, or rejects with, 'command-unknown',
 * 'tenant-invalid', 'id-invalid', 'body-too-large', 'body-not-json',
 * 'caller-unknown', 'caller-refused', 'input-invalid', 'key-invalid' and
 * 'handler-timeout'.
 */
export function validateCommand(
  commands: ReadonlyMap<string, AnyCommand>,
  limits: Pick<Limits, 'inputBytesMax' | 'handlerTimeoutMs'>,
  message: CommandMessage,
  now: () => number = Date.now,
): ValidatedCommand | Promise<ValidatedCommand> {
  const command = requireCommand(commands, message.command)
  checkAddress(message)
  const { input } = message
  if (input.length > limits.inputBytesMax || (input.length * 3 > limits.inputBytesMax && Buffer.byteLength(input) > limits.inputBytesMax))
    throw new HeadraceError(
      'body-too-large',
      `The input of command '${command.name}' has more than ${limits.inputBytesMax} bytes as JSON (inputBytesMax).`,
    )
  const rawInput = parseJson(input, { name: 'The input' })
  // Before a schema sees it, and may change it.
  const digest = digestOfJson(rawInput)
  const toCommand = ({ value, caller }: ValidatedInput): ValidatedCommand => ({
    command,
    value,
    caller,
    key: keyOf(command, value, { tenant: message.tenant, caller }),
    id: scopedId(message.command, message.tenant, message.id),
    digest,
    acceptedAt: now(),
  })
  const validated = validateInputAndCaller(command, rawInput, message.caller, limits.handlerTimeoutMs)
  return validated instanceof Promise ? validated.then(toCommand) : toCommand(validated)
}

/** What the schemas of the app make of an input and of the text of its caller. Throws, or rejects with, what they refuse with. */
export function validateInputAndCaller(
  command: AnyCommand,
  input: unknown,
  caller: string,
  timeoutMs: number,
): ValidatedInput | Promise<ValidatedInput> {
  const validatedCaller = validateCaller(`command '${command.name}'`, command.options.caller, caller, timeoutMs)
  // Whoever may not send it is not told what is wrong with the input.
  if (validatedCaller instanceof Promise)
    return validatedCaller.then(async (resolvedCaller) => ({
      value: await validateCommandInput(command, input, timeoutMs),
      caller: resolvedCaller,
    }))
  const value = validateCommandInput(command, input, timeoutMs)
  return value instanceof Promise
    ? value.then((checked) => ({ value: checked, caller: validatedCaller }))
    : { value, caller: validatedCaller }
}

/** Throws 'tenant-invalid' and 'id-invalid'. */
export function checkAddress({ tenant, id }: Pick<CommandAddress, 'tenant' | 'id'>): void {
  checkTenant(tenant)
  if (typeof id !== 'string' || !idPattern.test(id))
    throw new HeadraceError(
      'id-invalid',
      `The id ${JSON.stringify(String(id).slice(0, 140))} is not valid: use 1 to 128 visible ASCII characters.`,
    )
}

/** Throws 'command-unknown'. */
export function requireCommand(commands: ReadonlyMap<string, AnyCommand>, name: string): AnyCommand {
  const command = commands.get(name)
  if (command !== undefined) return command
  throw unknownCommand(name, [...commands.keys()])
}
