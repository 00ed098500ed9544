import { setTimeout as sleep } from 'node:timers/promises'
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import { describe, expect, it } from 'vitest'
import { listen, publish } from './diagnostics.ts'

describe('a diagnostics event', () => {
  it('is not built while there is no subscriber', () => {
    let built = 0
    const publishNotice = (): void =>
      publish('headrace:append', () => {
        built += 1
        return { app: 'a', commands: 1, ms: 1 }
      })
    publishNotice()
    expect(built).toBe(0)
    const stop = listen('headrace:append', () => undefined)
    publishNotice()
    expect(built).toBe(1)
    stop()
    publishNotice()
    expect(built).toBe(1)
  })

  it('is delivered to every subscriber of its channel until that subscriber unsubscribes', () => {
    const received: string[] = []
    const stopFirst = listen('headrace:append', ({ app }) => received.push(`first ${app}`))
    const stopSecond = listen('headrace:append', ({ app }) => received.push(`second ${app}`))
    const publishNotice = (app: string): void => publish('headrace:append', () => ({ app, commands: 1, ms: 1 }))
    publishNotice('a')
    stopFirst()
    publishNotice('b')
    stopSecond()
    publishNotice('c')
    expect(received).toEqual(['first a', 'second a', 'second b'])
  })

  it('is delivered to a subscriber that subscribed after a garbage collection', async () => {
    const publishNotice = (): void =>
      publish('headrace:recovery-branch', () => ({ deployment: 'd', gid: 'g', participant: 'p', end: 'committed' }))
    publishNotice()
    await sleep(1)
    setFlagsFromString('--expose-gc')
    ;(runInNewContext('gc') as () => void)()
    let count = 0
    const stop = listen('headrace:recovery-branch', () => (count += 1))
    await sleep(50)
    publishNotice()
    stop()
    expect(count).toBe(1)
  })
})
