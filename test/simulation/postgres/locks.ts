/**
 * Row locks of the simulated PostgreSQL. A lock is either held exclusively by one transaction or shared by several.
 * Waiting transactions get the lock in order of arrival.
 */
import { type Process, world } from '../world.ts'
import type { Transaction } from './transaction.ts'

export interface Waiter {
  readonly transaction: Transaction
  readonly shared: boolean
  readonly onGranted: () => void
}

export class Lock {
  readonly name: string
  readonly holders = new Set<Transaction>()
  readonly waiters: Waiter[] = []
  #shared = false

  constructor(name: string) {
    this.name = name
  }

  isFreeFor(transaction: Transaction, shared: boolean): boolean {
    const others = this.holders.size - (this.holders.has(transaction) ? 1 : 0)
    return others === 0 || (shared && this.#shared)
  }

  grant(transaction: Transaction, shared: boolean): void {
    // A transaction that holds the exclusive lock may also request the shared lock. The lock then stays exclusive.
    this.#shared = shared && (this.#shared || !this.holders.has(transaction))
    this.holders.add(transaction)
    transaction.locks.add(this.name)
  }
}

export class Locks {
  readonly #locks = new Map<string, Lock>()

  /** Tries to acquire a row lock. Returns null on success, and otherwise the lock that the transaction must wait for. */
  tryAcquire(name: string, transaction: Transaction, shared: boolean): Lock | null {
    const lock = this.#locks.get(name) ?? new Lock(name)
    const isNext = lock.waiters.length === 0 || lock.holders.has(transaction)
    if (!isNext || !lock.isFreeFor(transaction, shared)) return lock
    this.#locks.set(name, lock)
    lock.grant(transaction, shared)
    return null
  }

  /** Releases all locks of a finished transaction, and grants them to the waiting transactions. */
  releaseAll(transaction: Transaction, process: Process): void {
    for (const name of transaction.locks) {
      const lock = this.#locks.get(name)
      if (lock === undefined) continue
      lock.holders.delete(transaction)
      this.#grantWaiters(lock, process)
      if (lock.holders.size === 0) this.#locks.delete(name)
    }
  }

  /** Removes a waiter from the lock's queue. Returns false if the waiter has just been granted the lock. */
  cancelWait(lock: Lock, waiter: Waiter, process: Process): boolean {
    const index = lock.waiters.indexOf(waiter)
    if (index < 0) return false
    lock.waiters.splice(index, 1)
    this.#grantWaiters(lock, process)
    return true
  }

  #grantWaiters(lock: Lock, process: Process): void {
    for (let next = lock.waiters[0]; next !== undefined && lock.isFreeFor(next.transaction, next.shared); next = lock.waiters[0]) {
      lock.waiters.shift()
      lock.grant(next.transaction, next.shared)
      world.schedule(0.01, process, next.onGranted)
    }
  }

  /** Returns true if the transaction, by waiting for this lock, is indirectly waiting for itself. */
  isDeadlocked(lock: Lock, transaction: Transaction): boolean {
    const blockers = new Set(lock.holders)
    blockers.delete(transaction)
    for (const each of blockers)
      for (const other of this.#locks.values()) {
        if (!other.waiters.some((waiter) => waiter.transaction === each)) continue
        if (other.holders.has(transaction)) return true
        for (const holder of other.holders) blockers.add(holder)
      }
    return false
  }

  /** Releases all locks except those of the given transactions. After a crash, only prepared transactions keep their locks. */
  keepOnly(transactions: Iterable<Transaction>): void {
    this.#locks.clear()
    for (const transaction of transactions)
      for (const name of transaction.locks) this.tryAcquire(name, transaction, transaction.sharedRowLocks.has(name))
  }
}
