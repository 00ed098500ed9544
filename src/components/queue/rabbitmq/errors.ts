/**
 * Translates the errors of RabbitMQ and amqplib into Headrace errors. The original errors never leave this folder, not
 * even as a `cause`. No error message contains a password.
 */
import { tlsFailure } from '../../../connections/tls.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { escapeForDisplay } from '../../../std/text/escape.ts'
import { errorMessage, fieldOf } from '../../../std/errors/thrown-values.ts'
import type { ResolvedOptions, BrokerTarget } from './options.ts'

export function replyCode(error: unknown): number | null {
  const code = fieldOf(error, 'code')
  return typeof code === 'number' ? code : null
}

export function connectError(target: BrokerTarget, error: unknown): HeadraceError {
  if (HeadraceError.is(error)) return error
  const where = `RabbitMQ at ${target.address}`
  const text = errorMessage(error)
  const failure = tlsFailure(where, text)
  if (failure !== null) return failure
  if (/ACCESS[_-]REFUSED|Login was refused/i.test(text))
    return new HeadraceError('engine-refused', `${where} refused the user '${target.username}' or its password. Correct them in its url.`)
  if (isChannelLimit(error))
    return new HeadraceError(
      'engine-unavailable',
      `${where} allows no more channels: ${target.redact(brokerReasonOf(text))}. Raise that limit: each consumed partition uses two channels.`,
    )
  // If the broker refuses to open the virtual host, amqplib reports only that the connection was closed, without the reason.
  if (/Expected ConnectionOpenOk; got <ConnectionClose/.test(text) || /NOT[_-]ALLOWED/.test(text)) {
    const { vhost, username } = target
    return new HeadraceError(
      'engine-refused',
      `${where} does not open the virtual host '${vhost}' for the user '${username}': the virtual host does not exist, the user has no permissions on it, or a connection limit is reached. Run rabbitmqctl add_vhost '${vhost}' and rabbitmqctl set_permissions -p '${vhost}' ${username} '.*' '.*' '.*', or correct the url.`,
    )
  }
  if (/SASL mechanism/.test(text))
    return new HeadraceError(
      'engine-refused',
      `${where} offers no login by user and password: ${target.redact(text)}. Enable PLAIN on the broker.`,
    )
  if (/^connect ETIMEDOUT$/.test(text))
    return new HeadraceError('engine-unavailable', `${where} did not answer while connecting. Start it, or correct its address.`)
  return new HeadraceError('engine-unavailable', `${where} cannot be reached: ${target.redact(text)}. Start it, or correct its address.`)
}

/** `action` describes the call for the error message, for example 'declaring queue x'. */
export function channelError(target: BrokerTarget, action: string, error: unknown): HeadraceError {
  if (HeadraceError.is(error)) return error
  const where = `RabbitMQ at ${target.address}`
  const text = target.redact(errorMessage(error))
  switch (replyCode(error)) {
    case 403:
      return new HeadraceError(
        'engine-refused',
        `${where} denied the user '${target.username}' permission for ${action}: ${brokerReasonOf(text)}. Give the user configure, write and read permissions on headrace:.* (rabbitmqctl set_permissions).`,
      )
    case 404:
      return new HeadraceError(
        'topic-unknown',
        `${where} has lost a queue or exchange that is needed for ${action}: ${brokerReasonOf(text)}. Declare the topic again.`,
      )
    case 405:
      return new HeadraceError('engine-refused', `${where} reported a locked resource while ${action}: ${brokerReasonOf(text)}.`)
    case 406:
      return new HeadraceError('engine-failed', `${where} refused ${action}: ${brokerReasonOf(text)}.`)
    default:
      return new HeadraceError('engine-unavailable', `${where} became unavailable while ${action}: ${text}.`)
  }
}

/** The broker closes the connection when the channel limit of a user or a node is reached. */
export const isChannelLimit = (error: unknown): boolean => errorMessage(error).includes('number of channels opened')

/** amqplib counts the channels of a connection, and enforces the broker's `channel_max` itself. */
export const isOutOfChannels = (error: unknown): boolean => errorMessage(error).includes('No channels left')

/** Warns if the broker has closed a channel because a message stayed unacknowledged for too long. No call reports this. */
export function warnOfTimeout({ target, consumerTimeoutMs }: ResolvedOptions, error: unknown): void {
  const ms = /acknowledgement .* timed out\. Timeout value used: (\d+) ms/.exec(errorMessage(error))?.[1]
  if (ms === undefined) return
  const remedy =
    Number(ms) < consumerTimeoutMs
      ? `Set consumerTimeoutMs: ${ms} in rabbitmqQueue.`
      : 'Give a key to messages whose handlers run this long, or raise consumer_timeout on the broker.'
  const message = `RabbitMQ at ${target.address} has closed a consumer that held a message for ${ms} ms, so the consumer's messages are redelivered. ${remedy}`
  process.emitWarning(escapeForDisplay(message), { code: 'HEADRACE_CONSUMER_TIMEOUT' })
}

/** For background tasks, which have no caller to report to. `action` describes the messages that do not fit. */
export function warnOfFull({ target }: ResolvedOptions, action: string): void {
  const message = `RabbitMQ at ${target.address} has no capacity for ${action}. The messages stay on the broker. Consume or drop the messages that fill the target queue, or raise the max-length of its policy.`
  process.emitWarning(escapeForDisplay(message), { code: 'HEADRACE_QUEUE_FULL' })
}

export function brokerReasonOf(text: string): string {
  return (/with message "(.*)"\.?$/.exec(text)?.[1] ?? text).replace(/\.$/, '')
}
