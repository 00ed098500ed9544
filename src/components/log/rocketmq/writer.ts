/**
 * Publishes events to one RocketMQ topic. The proxy routes a message by its message group only if the request contains
 * no other message. So the events of a group are sent one at a time, each after the previous event is confirmed.
 * Different groups are sent concurrently.
 */
import definition from 'rocketmq-client-nodejs/proto/apache/rocketmq/v2/definition_pb.js'
import service from 'rocketmq-client-nodejs/proto/apache/rocketmq/v2/service_pb.js'
import { checkStatus, type Route, type Session } from '../../../connections/rocketmq/session.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { hash32 } from '../../../std/hash.ts'
import type { LogEvent, LogWriter } from '../contract.ts'
import { groupOf, toRocketmqMessage } from './message.ts'

const { Code } = definition

/** Concurrent requests are limited, because a broker refuses a request that has waited in its send queue for 200 ms. */
const callsMax = 16

/** The status codes with which the proxy permanently refuses a message. */
const refusals: ReadonlyMap<number | undefined, 'message-too-large' | 'message-invalid'> = new Map([
  [Code.MESSAGE_BODY_TOO_LARGE, 'message-too-large'],
  [Code.MESSAGE_PROPERTIES_TOO_LARGE, 'message-too-large'],
  [Code.MESSAGE_BODY_EMPTY, 'message-invalid'],
  [Code.ILLEGAL_MESSAGE_GROUP, 'message-invalid'],
  [Code.ILLEGAL_MESSAGE_TAG, 'message-invalid'],
  [Code.ILLEGAL_MESSAGE_KEY, 'message-invalid'],
  [Code.ILLEGAL_MESSAGE_PROPERTY_KEY, 'message-invalid'],
] as const)

export async function openWriter(session: Session, topic: string): Promise<LogWriter> {
  const routes = await session.routes(topic, 'write')

  async function send(group: string, event: LogEvent): Promise<void> {
    const { proxies } = routes[hash32(group) % routes.length] as Route
    const request = new service.SendMessageRequest().setMessagesList([toRocketmqMessage(topic, event)])
    const [response] = await session.call(proxies, { method: 'SendMessage', request, responseType: service.SendMessageResponse })
    const status = response?.getStatus()
    const refusal = refusals.get(status?.getCode())
    if (refusal === undefined) return checkStatus(status, `write to the topic '${topic}'`)
    const why = status?.getMessage().slice(0, 300)
    throw new HeadraceError(refusal, `RocketMQ does not accept the event for the topic '${topic}': ${why}.`, { details: { id: event.id } })
  }

  return {
    receipt: null,
    async publish(events, _receipt, confirmed) {
      session.lifetime.throwIfClosed()
      const groups = [...Map.groupBy(events, groupOf)].reverse()
      const failures: unknown[] = []
      const work = async (): Promise<void> => {
        for (let next = groups.pop(); next !== undefined; next = groups.pop())
          for (const event of next[1])
            if (failures.length === 0)
              await send(next[0], event).then(
                () => confirmed?.(event),
                (error: unknown) => failures.push(error),
              )
      }
      await Promise.all(Array.from({ length: callsMax }, work))
      if (failures.length > 0) throw failures[0]
    },
    close: async () => session.lifetime.end(),
  }
}
