import { once } from 'node:events'
import { type AddressInfo, connect, createServer } from 'node:net'
import { expect, onTestFinished, test } from 'vitest'
import { HeadraceError } from '../../src/std/errors/errors.ts'
import { Lifetime } from '../../src/std/async/lifetime.ts'
import { withTimeout } from '../../src/std/async/timeout.ts'
import { injectAtEveryStep, type Scenario } from './every-step.ts'

const closed = () => new HeadraceError('lock-closed')
const unavailable = () => new HeadraceError('engine-unavailable')

async function echoServer() {
  const server = createServer((socket) => socket.on('error', () => {}).pipe(socket)).listen(0, '127.0.0.1')
  await once(server, 'listening')
  onTestFinished(() => void server.close())
  return (server.address() as AddressInfo).port
}

/** Creates a scenario whose call opens a new connection to an echo server and sends two requests. */
function echoScenario(port: number, mapError: (error: unknown) => Error = unavailable): Scenario {
  return {
    port,
    open(port) {
      const lifetime = new Lifetime(closed)
      const request = async () => {
        const socket = connect(port, '127.0.0.1').on('error', () => {})
        try {
          for (const word of ['one', 'two']) {
            socket.write(word)
            const response = once(socket, 'data').catch((error) => Promise.reject(mapError(error)))
            await lifetime.untilClosed(withTimeout(response, 300, () => Promise.reject(unavailable())))
          }
        } finally {
          socket.destroy()
        }
      }
      return { call: () => lifetime.call(request), close: () => lifetime.close() }
    },
  }
}

test.each(['close', 'cut', 'silence', 'silence-and-close'] as const)(
  'passes for a client that survives the fault %s at every step',
  async (fault) => {
    expect(await injectAtEveryStep(fault, echoScenario(await echoServer()))).toBeGreaterThanOrEqual(4)
  },
)

test('detects a raw socket error that reaches the caller', async () => {
  const scenario = echoScenario(await echoServer(), (error) => error as Error)
  await expect(injectAtEveryStep('cut', scenario)).rejects.toThrow(
    /With 'cut' at step 0: the call fails with an error that is not a Headrace error/,
  )
})

test('detects work that starts after close(), even if only one await allows it', async () => {
  const open = () => {
    const lifetime = new Lifetime(closed)
    let worksLate = false
    const call = async () => {
      for (let turn = 0; turn < 5; turn += 1) {
        lifetime.throwIfClosed()
        await Promise.resolve()
        if (turn === 3) worksLate = lifetime.isClosed
      }
    }
    return { call, close: () => lifetime.close(), check: async () => expect(worksLate).toBe(false) }
  }
  await expect(injectAtEveryStep('close', { open })).rejects.toThrow(/With 'close' at step \d+: expected true/)
})

test('detects a call that succeeds after close()', async () => {
  const open = () => ({ call: async () => {}, close: async () => {} })
  await expect(injectAtEveryStep('close', { open })).rejects.toThrow('a call after close() is served')
})

test('detects a timer that outlives close(), and reports where it was set', async () => {
  const open = () => {
    const timer = setInterval(() => {}, 1000)
    onTestFinished(() => clearInterval(timer))
    return { call: async () => {}, close: async () => {} }
  }
  await expect(injectAtEveryStep('close', { open, servesWhenClosed: true })).rejects.toThrow(/a timer outlives close\(\).*every-step/s)
})
