/** Tests which deferred messages count as still being in the queue. */
import { expect, it } from 'vitest'
import { DeferredMessages } from './deferred-messages.ts'

it.each([
  { name: 'forgets a message once its retry has succeeded', stops: false },
  { name: 'still finds a message whose retry ended during a stop, so that its command stays pending', stops: true },
])('$name', async ({ stops }) => {
  const stop = new AbortController()
  const messages = new DeferredMessages({
    retryBaseMs: 1,
    retryMaxMs: 1,
    admit: async () => (stops ? stop.abort() : undefined),
    probe: async () => undefined,
    idOf: () => 'order-1',
  })
  await messages.defer({ key: 'a', headers: {}, body: '{}' }, stop.signal)
  expect(messages.has('order-1')).toBe(stops)
})
