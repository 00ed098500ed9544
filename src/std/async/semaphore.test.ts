import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { Semaphore } from './semaphore.ts'

describe('a semaphore with one permit', () => {
  it('admits one caller at a time in order of arrival, however long each caller holds the permit', async () => {
    await fc.assert(
      fc.asyncProperty(fc.array(fc.nat(5), { maxLength: 30 }), async (stays) => {
        const mutex = new Semaphore(1)
        const order: number[] = []
        let inside = 0
        await Promise.all(
          stays.map(async (stay, index) => {
            await mutex.acquire()
            inside += 1
            expect(inside).toBe(1)
            order.push(index)
            for (let turn = 0; turn < stay; turn++) await Promise.resolve()
            inside -= 1
            mutex.release()
          }),
        )
        expect(order).toEqual(stays.map((_, index) => index))
      }),
    )
  })

  it('is available again after a release with no waiters', async () => {
    const mutex = new Semaphore(1)
    await mutex.acquire()
    mutex.release()
    await mutex.acquire()
    let entered = false
    const waiting = mutex.acquire().then(() => {
      entered = true
    })
    await Promise.resolve()
    expect(entered).toBe(false)
    mutex.release()
    await waiting
    expect(entered).toBe(true)
  })

  it('passes a released permit directly to the waiter, so that a new caller cannot take it first', async () => {
    const mutex = new Semaphore(1)
    await mutex.acquire()
    const order: string[] = []
    const waiter = mutex.acquire().then(() => order.push('waiter'))
    mutex.release()
    const newcomer = mutex.acquire().then(() => order.push('newcomer'))
    await waiter
    mutex.release()
    await newcomer
    expect(order).toEqual(['waiter', 'newcomer'])
  })
})
