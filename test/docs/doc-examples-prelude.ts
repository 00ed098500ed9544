/**
 * The names that the examples in doc comments may use without declaring them, besides the package's exports. The
 * examples share one shop with stock and orders. This file is only compiled, and never run.
 */
import type { DatabaseSync } from 'node:sqlite'
import type { TracerProvider } from '@opentelemetry/api'
import { integer, sqliteTable, text } from 'drizzle-orm/sqlite-core'
import type { FastifyInstance, FastifyRequest } from 'fastify'
import { accept, command, type Decision, defineApp, query, reject, table } from 'headrace'
import type * as headrace from 'headrace'
import type { Cache, Serializer } from 'headrace/cache'
import type { Client, ClientOptions } from 'headrace/client'
import type { KafkaLogOptions } from 'headrace/kafka'
import type { Lease, Locks } from 'headrace/lock'
import { mysql } from 'headrace/mysql'
import { postgres } from 'headrace/postgres'
import type { PrismaAdapter } from 'headrace/prisma'
import type { Inbox, Queue, Transact } from 'headrace/queue'
import type { ServeOptions } from 'headrace/server'
import { sqlite } from 'headrace/sqlite'
import type { TestApp, TestAppOptions } from 'headrace/testing'
import type * as transaction from 'headrace/transaction'
import type { Pool as MysqlPool, PoolConnection } from 'mysql2/promise'
import type { Pool, PoolClient } from 'pg'
import { z } from 'zod'

export { default as assert } from 'node:assert/strict'
export { default as v8 } from 'node:v8'
export { trace } from '@opentelemetry/api'
export { eq } from 'drizzle-orm'
export { default as Fastify } from 'fastify'
export { default as pg } from 'pg'
export { z }

// The app.
export const shop = sqlite('shop')
export const stock = table<{ sku: string; units: number }>(shop, 'stock').key('sku')
export const orders = table<Purchase & { id: string; state: 'open' | 'paid' | 'unpaid' }>(shop, 'orders').key('id')
const invoices = table<{ id: number; buyer: string; cents: number }>(shop, 'invoice').key('id')

export const purchase = z.object({ sku: z.string(), buyer: z.string(), units: z.int() })
type Purchase = z.infer<typeof purchase>
export const byOrder = { input: z.object({ order: z.string() }), key: ({ order }: { order: string }) => order }

export const buy = command('order.buy', {
  input: purchase,
  key: ({ sku }) => sku,
  run: ({ input }) => (input.units > 5 ? reject('sold-out') : accept({ left: 5 - input.units })),
})
export const charge = command('order.charge', { ...byOrder, perform: () => ({ paid: true }), run: () => accept() })
export const expire = command('order.expire', { ...byOrder, internal: true, run: () => accept() })
export const digest = command('digest.send', { input: z.object({ buyer: z.string() }), key: ({ buyer }) => buyer, run: () => accept() })
export const left = query('stock.left', { input: z.object({ sku: z.string() }), tables: { stock }, live: 'public', load: () => 5 })
export const app = defineApp({ name: 'shop', commands: [buy, charge, expire], queries: [left] })

export declare const client: Client<typeof app>
export declare const testApp: TestApp

// The arguments of the handler that an example is part of.
export declare const tables: headrace.TableWriters<{ stock: typeof stock; orders: typeof orders; invoices: typeof invoices }>
export declare const databases: { shop: headrace.Database }
export declare const input: Purchase
export declare const id: string
export declare const buyer: string
export declare const acceptedAt: number
export declare const dueAt: number | undefined
export declare const signal: AbortSignal
export declare const request: FastifyRequest
export declare const saga: transaction.SagaSteps<Purchase, unknown>

// The components.
export const warehouse = postgres('warehouse', { url: undefined })
export const wallet = mysql('wallet', { url: undefined })
export declare const cache: Cache
export declare const locks: Locks
export declare const lease: Lease
export declare const queue: Queue
export declare const inbox: Inbox
export declare const transact: Transact
export declare const coordinator: transaction.Coordinator
export declare const orchestrator: transaction.Orchestrator
export declare const checkout: transaction.Saga<'checkout', { sku: string; buyer: string }>
export declare const http: transaction.HttpClient

// Other libraries.
export const schema = { stock: sqliteTable('stock', { sku: text().primaryKey(), units: integer().notNull() }) }
export declare const server: FastifyInstance
export declare const pool: Pool
export declare const pgClient: PoolClient
export declare const mysqlPool: MysqlPool
export declare const connection: PoolConnection
export declare const sqliteFile: DatabaseSync
export declare const tracerProvider: TracerProvider
export declare const schemaRegistry: {
  decode(body: Buffer): Promise<unknown>
  encode(subject: string, message: unknown): Promise<Buffer>
}
/** Stands in for a generated client. */
export declare class PrismaClient {
  constructor(options: { adapter: PrismaAdapter })
  readonly $transaction: unknown
  readonly stock: { findMany(args: { where: { units: number } }): Promise<{ sku: string; units: number }[]> }
}

// The user's own code.
type Call = { signal?: AbortSignal; idempotencyKey?: string }
type Product = { sku: string; brand: string; version: number }
type Step = transaction.Step<Purchase, unknown, string>
type Participant = transaction.ThreePhaseParticipant<{ sku: string; buyer: string }>

export declare const paymentsUrl: string
export declare function findUser(authorization: string | undefined): Promise<{ id: string; isBlocked: boolean } | null>
export declare function getAccessToken(): Promise<string>
export declare function isOverLimit(ip: string): boolean
export declare function readPrice(sku: string): Promise<number>
export declare function readProduct(sku: string, options?: Call): Promise<Product>
export declare function readProducts(skus: readonly string[]): Promise<Product[]>
export declare function sendMail(to: string, options?: Call): Promise<void>
export declare function sendMails(to: readonly string[]): Promise<void>
export declare function sendReport(options?: Call): Promise<void>
export declare const payments: Record<'charge' | 'refund', (order: string, options: Call) => Promise<string>>
export declare const inventory: Record<'take' | 'release' | 'markPreCommitted', (gid: string, options?: Call) => Promise<void>> & {
  reserve(sku: string, options: Call): Promise<string | null>
  hold(gid: string, sku: string, options?: Call): Promise<boolean>
}
export declare const reserveStock: Step['do']
export declare const releaseStock: Step['undo']
export declare const chargeCard: Step['do']
export declare const refundCard: Step['undo']
export declare const stockParticipant: Participant
export declare const walletParticipant: Participant

/** The types of the objects whose members the examples of handlers show. */
export interface Handlers {
  command: headrace.CommandOptions<typeof purchase, headrace.Handles>
  batch: headrace.BatchHandlers<Purchase, { shop: typeof shop }, Map<string, number>, Decision>
  sql: headrace.RunHandler<Purchase, { shop: typeof shop }, Decision>
  sqlQuery: headrace.QueryDefinition<typeof purchase, { shop: typeof shop }, number>
  identify: headrace.IdentifyOptions
  numberColumn: headrace.ColumnOptions<number>
  booleanColumn: headrace.ColumnOptions<boolean>
  textColumn: headrace.ColumnOptions<string>
  testApp: TestAppOptions
  server: ServeOptions
  step: Step
  tcc: transaction.TccParticipant<Purchase, void>
  threePhase: Participant
  receiver: transaction.ReceiveOptions
  httpStep: transaction.HttpStepOptions<Purchase, unknown, unknown>
  httpFinalStep: transaction.HttpFinalStepOptions<Purchase, unknown, unknown>
  httpParticipant: transaction.HttpParticipantOptions<Purchase, unknown>
  coordinator: transaction.CoordinatorOptions
  client: ClientOptions
  serializer: Serializer
  kafka: KafkaLogOptions
  kafkaOauth: NonNullable<KafkaLogOptions['oauth']>
}
