import { once } from 'node:events'
import { type AddressInfo, connect, createServer } from 'node:net'
import { expect, onTestFinished, test } from 'vitest'
import { HeadraceError } from '../../src/std/errors/errors.ts'
import { Lifetime } from '../../src/std/async/lifetime.ts'
import { within } from '../../src/std/async/timeout.ts'
import { atEveryStep, type Scene } from './every-step.ts'

const closed = () => new HeadraceError('lock-closed')
const away = () => new HeadraceError('engine-unavailable')

async function echoServer() {
  const server = createServer((socket) => socket.on('error', () => {}).pipe(socket)).listen(0, '127.0.0.1')
  await once(server, 'listening')
  onTestFinished(() => void server.close())
  return (server.address() as AddressInfo).port
}

/** Asks twice over a connection of its own. */
function echoing(port: number, lost: (error: unknown) => Error = away): Scene {
  return {
    port,
    open(port) {
      const life = new Lifetime(closed)
      const ask = async () => {
        const socket = connect(port, '127.0.0.1').on('error', () => {})
        try {
          for (const word of ['one', 'two']) {
            socket.write(word)
            const answer = once(socket, 'data').catch((error) => Promise.reject(lost(error)))
            await life.during(within(answer, 300, () => Promise.reject(away())))
          }
        } finally {
          socket.destroy()
        }
      }
      return { call: () => life.call(ask), close: () => life.close() }
    },
  }
}

test.each(['close', 'cut', 'silence', 'silence-and-close'] as const)('passes a client that bears %s at every step', async (strike) => {
  expect(await atEveryStep(strike, echoing(await echoServer()))).toBeGreaterThanOrEqual(4)
})

test('finds an error of a socket that reaches the caller', async () => {
  const scene = echoing(await echoServer(), (error) => error as Error)
  await expect(atEveryStep('cut', scene)).rejects.toThrow(/With 'cut' at step 0: the call fails with an error that is not a Headrace error/)
})

test('finds work that begins after close(), at the one await where it can', async () => {
  const open = () => {
    const life = new Lifetime(closed)
    let worksLate = false
    const call = async () => {
      for (let turn = 0; turn < 5; turn += 1) {
        life.check()
        await Promise.resolve()
        if (turn === 3) worksLate = life.isOver
      }
    }
    return { call, close: () => life.close(), check: async () => expect(worksLate).toBe(false) }
  }
  await expect(atEveryStep('close', { open })).rejects.toThrow(/With 'close' at step \d+: expected true/)
})

test('finds a call that is served after close()', async () => {
  const open = () => ({ call: async () => {}, close: async () => {} })
  await expect(atEveryStep('close', { open })).rejects.toThrow('a call after close() is served')
})

test('finds a timer that outlives close(), and says where it was set', async () => {
  const open = () => {
    const timer = setInterval(() => {}, 1000)
    onTestFinished(() => clearInterval(timer))
    return { call: async () => {}, close: async () => {} }
  }
  await expect(atEveryStep('close', { open, servesWhenClosed: true })).rejects.toThrow(/a timer outlives close\(\).*every-step/s)
})
