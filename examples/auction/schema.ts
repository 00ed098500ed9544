/** The Drizzle schema, which knows nothing about Headrace. drizzle-kit generates schema.sql from it. */
import { boolean, index, integer, jsonb, numeric, pgTable, text, timestamp, uuid } from 'drizzle-orm/pg-core'

const money = (name: string) => numeric(name, { precision: 12, scale: 2 })
const time = (name: string) => timestamp(name, { withTimezone: true })

export const users = pgTable('users', {
  id: uuid('id').primaryKey().defaultRandom(),
  name: text('name').notNull(),
  createdAt: time('created_at').notNull().defaultNow(),
})

export const lots = pgTable(
  'lots',
  {
    id: uuid('id').primaryKey().defaultRandom(),
    sellerId: uuid('seller_id')
      .notNull()
      .references(() => users.id, { onDelete: 'cascade' }),
    title: text('title').notNull(),
    details: jsonb('details').$type<{ condition: 'new' | 'used'; tags: string[] }>().notNull(),
    price: money('price').notNull(),
    step: money('step').notNull(),
    bidCount: integer('bid_count').notNull().default(0),
    closesAt: time('closes_at').notNull(),
    isOpen: boolean('is_open').notNull().default(true),
    /** The leader of a closed lot has won it. */
    leaderId: uuid('leader_id').references(() => users.id, { onDelete: 'set null' }),
    /** The bidder who has paid. */
    buyerId: uuid('buyer_id'),
    createdAt: time('created_at').notNull().defaultNow(),
  },
  // Drizzle's desc() alone puts nulls last, and PostgreSQL cannot use such an index for `order by … desc`.
  (lots) => [index('lots_newest').on(lots.isOpen, lots.createdAt.desc().nullsFirst(), lots.id)],
)

export const bids = pgTable(
  'bids',
  {
    id: uuid('id').primaryKey().defaultRandom(),
    lotId: uuid('lot_id')
      .notNull()
      .references(() => lots.id, { onDelete: 'cascade' }),
    bidderId: uuid('bidder_id')
      .notNull()
      .references(() => users.id, { onDelete: 'cascade' }),
    /** Counts the bids of a lot from 1. */
    number: integer('number').notNull(),
    maximum: money('maximum').notNull(),
    createdAt: time('created_at').notNull().defaultNow(),
  },
  (bids) => [
    index('bids_best').on(bids.lotId, bids.maximum.desc().nullsFirst(), bids.number),
    index('bids_recent').on(bids.bidderId, bids.createdAt),
  ],
)

export type Lot = typeof lots.$inferSelect
export type Bid = typeof bids.$inferSelect
