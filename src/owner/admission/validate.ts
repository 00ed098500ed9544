/**
 * Validates incoming commands. A message becomes either a validated command or an error that says what is wrong with
 * the message. Validation has no side effects: nothing is stored, counted or looked up here.
 */
import { type AnyCommand, isInternal, publicNamesOf, unknownCommand } from '../../app/command.ts'
import { checkTenant } from '../../app/identify-caller.ts'
import { keyOf } from '../../app/command-key.ts'
import type { Limits } from '../../app/options.ts'
import { checkRouting, routingValueOf } from '../../app/routing.ts'
import { validateCaller, validateCommandInput } from '../../app/validate.ts'
import type { CommandAddress, CommandMessage } from '../../link/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { parseJson } from '../../std/json/parse-json.ts'
import { digestOfJson } from '../../std/json/json-digest.ts'
import { scopedId } from '../outcome.ts'

const idPattern = /^[\x21-\x7e]{1,128}$/

/** A command's input and caller identity, as the command's schemas returned them. */
export interface ValidatedInput {
  readonly value: unknown
  readonly caller: unknown
}

export interface ValidatedCommand extends ValidatedInput {
  readonly command: AnyCommand
  readonly key: string
  /** The command's id, scoped by command name and tenant so that it is unique in home. */
  readonly id: string
  readonly digest: string
  /** In milliseconds since 1970. */
  readonly acceptedAt: number
  /** Present if the command has `partitionBy`. */
  readonly routingValue?: string | undefined
}

/** A command that was validated when it was accepted. Its schemas run again when the command is applied. */
export interface AcceptedCommand extends Omit<ValidatedCommand, 'command' | keyof ValidatedInput> {
  readonly command: AnyCommand | null
}

/**
 * Returns a promise only if one of the command's schemas is asynchronous. Throws, or rejects with, 'command-unknown',
 * 'tenant-invalid', 'id-invalid', 'body-too-large', 'body-not-json', 'caller-unknown', 'caller-refused',
 * 'input-invalid', 'key-invalid' or 'handler-timeout'.
 */
export function validateCommand(
  commands: ReadonlyMap<string, AnyCommand>,
  limits: Pick<Limits, 'inputBytesMax' | 'handlerTimeoutMs'>,
  message: CommandMessage,
  now: () => number = Date.now,
): ValidatedCommand | Promise<ValidatedCommand> {
  return validateAs(requireCommand(commands, message.command), limits, message, now)
}

/** Like `validateCommand`, for a command that has already been looked up. That command may be internal. */
export function validateAs(
  command: AnyCommand,
  limits: Pick<Limits, 'inputBytesMax' | 'handlerTimeoutMs'>,
  message: Pick<CommandMessage, 'command' | 'tenant' | 'id' | 'caller' | 'input'>,
  now: () => number = Date.now,
): ValidatedCommand | Promise<ValidatedCommand> {
  checkAddress(message)
  const { input } = message
  if (input.length > limits.inputBytesMax || (input.length * 3 > limits.inputBytesMax && Buffer.byteLength(input) > limits.inputBytesMax))
    throw new HeadraceError(
      'body-too-large',
      `The input of command '${command.name}' has more than ${limits.inputBytesMax} bytes as JSON (inputBytesMax).`,
    )
  const rawInput = parseJson(input, 'The input')
  // Compute the digest and the routing value before the schema runs, because a schema may modify the input.
  const digest = digestOfJson(rawInput)
  const { partitionBy } = command.options
  const routingValue = partitionBy === undefined ? null : routingValueOf(partitionBy, message.tenant, rawInput)
  const toCommand = ({ value, caller }: ValidatedInput): ValidatedCommand => {
    const key = keyOf(command, value, { tenant: message.tenant, caller })
    if (partitionBy !== undefined) checkRouting(command.name, partitionBy, routingValue, key)
    const id = scopedId(message.command, message.tenant, message.id)
    return { command, value, caller, key, id, digest, acceptedAt: now(), routingValue: routingValue ?? undefined }
  }
  const validated = validateInputAndCaller(command, rawInput, message.caller, limits.handlerTimeoutMs)
  return validated instanceof Promise ? validated.then(toCommand) : toCommand(validated)
}

/** Returns the output of the app's schemas. Throws, or rejects with, the validation error if a schema refuses its value. */
export function validateInputAndCaller(
  command: AnyCommand,
  input: unknown,
  caller: string,
  timeoutMs: number,
): ValidatedInput | Promise<ValidatedInput> {
  const validatedCaller = validateCaller(`command '${command.name}'`, command.options.caller, caller, timeoutMs)
  // Validate the caller first, so that an unauthorized caller does not learn what is wrong with the input.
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

export function checkAddress({ tenant, id }: Pick<CommandAddress, 'tenant' | 'id'>): void {
  checkTenant(tenant)
  if (typeof id !== 'string' || !idPattern.test(id))
    throw new HeadraceError(
      'id-invalid',
      `The id ${JSON.stringify(String(id).slice(0, 140))} is not valid: use 1 to 128 visible ASCII characters.`,
    )
}

/**
 * Throws 'command-unknown' for an undefined command and an internal one alike, so that callers cannot discover internal
 * names.
 */
export function requireCommand(commands: ReadonlyMap<string, AnyCommand>, name: string): AnyCommand {
  const command = commands.get(name)
  if (command !== undefined && !isInternal(command)) return command
  throw unknownCommand(name, publicNamesOf(commands))
}
