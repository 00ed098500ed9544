/** A column of every type and mode that Drizzle has, each with a sample value. */
import * as my from 'drizzle-orm/mysql-core'
import * as pg from 'drizzle-orm/pg-core'
import * as lite from 'drizzle-orm/sqlite-core'
import { isDrizzle1 } from './drizzle-version.ts'
import type { Untyped } from './shop.ts'

export type Samples = Record<string, readonly [column: Untyped, value: unknown]>

const at = new Date('2026-03-29T01:30:00.120Z')
const noon = new Date('2026-03-29T12:00:00Z')
const text = `it's "ß" \\ {,} 🎉`
const json = { list: [1, { a: null }], text }
const big = 9_007_199_254_740_993n
const uuid = '0b8f3c1e-7a52-4c1d-9e0f-5d6a7b8c9d0e'
const bytes = Buffer.from([0, 255, 39])

/** A custom type whose value shows what the driver has returned. */
const custom = (core: Untyped, type: string, codec?: string) =>
  core.customType({ dataType: () => type, codec, toDriver: ({ raw }: Untyped) => raw, fromDriver: (raw: unknown) => ({ raw }) })()
const matrix = (column: Untyped) => (isDrizzle1 ? column.array('[][]') : column.array().array())
const mood = pg.pgEnum('mood', ['sad', 'so so'])

/** The columns whose values the row cache predicts. */
export const ordinary: Record<string, () => Samples> = {
  postgres: () => ({
    small: [pg.smallint(), -3],
    int53: [pg.bigint({ mode: 'number' }), 2 ** 40],
    int64: [pg.bigint({ mode: 'bigint' }), big],
    smallInt64: [pg.bigint({ mode: 'bigint' }), 7n],
    isTrue: [pg.boolean(), true],
    words: [pg.text(), text],
    short: [pg.varchar({ length: 30 }), text],
    uuid: [pg.uuid(), uuid],
    price: [pg.numeric({ precision: 12, scale: 2 }), '12.5'],
    priceNumber: [pg.numeric({ precision: 12, scale: 2, mode: 'number' }), 12.5],
    priceBigint: [pg.numeric({ precision: 30, scale: 0, mode: 'bigint' }), big],
    double: [pg.doublePrecision(), 0.1],
    plain: [pg.timestamp(), at],
    zoned: [pg.timestamp({ withTimezone: true, precision: 3 }), at],
    plainText: [pg.timestamp({ mode: 'string' }), '2026-03-29T01:30:00.12345+05:00'],
    wholeText: [pg.timestamp({ mode: 'string' }), '2026-03-29 01:30'],
    zonedText: [pg.timestamp({ mode: 'string', withTimezone: true }), '2026-03-29 01:30:00.123456+05'],
    day: [pg.date({ mode: 'date' }), noon],
    dayText: [pg.date(), '2026-03-29'],
  }),
  mysql: () => ({
    tiny: [my.tinyint(), -3],
    small: [my.smallint(), 3],
    medium: [my.mediumint(), 3],
    int53: [my.bigint({ mode: 'number' }), 2 ** 40],
    int64: [my.bigint({ mode: 'bigint' }), big],
    smallInt64: [my.bigint({ mode: 'bigint' }), 7n],
    isTrue: [my.boolean(), true],
    isFalse: [my.boolean(), false],
    short: [my.varchar({ length: 30 }), 'pen'],
    price: [my.decimal({ precision: 12, scale: 2 }), '12.5'],
    whole: [my.decimal({ precision: 12, scale: 0 }), '12'],
    priceNumber: [my.decimal({ precision: 12, scale: 2, mode: 'number' }), 12.5],
    priceBigint: [my.decimal({ precision: 30, scale: 0, mode: 'bigint' }), big],
    plain: [my.datetime({ fsp: 3 }), at],
    stamp: [my.timestamp({ fsp: 3 }), at],
    plainText: [my.datetime({ mode: 'string', fsp: 6 }), '2026-03-29 01:30:00.12345'],
    stampText: [my.timestamp({ mode: 'string' }), '2026-03-29 01:30:00'],
    day: [my.date(), noon],
    dayText: [my.date({ mode: 'string' }), '2026-03-29'],
    varbinary: [my.varbinary({ length: 9 }), 'aß'],
  }),
  sqlite: () => ({
    int53: [lite.integer(), 2 ** 40],
    isTrue: [lite.integer({ mode: 'boolean' }), true],
    isFalse: [lite.integer({ mode: 'boolean' }), false],
    seconds: [lite.integer({ mode: 'timestamp' }), at],
    milliseconds: [lite.integer({ mode: 'timestamp_ms' }), at],
    double: [lite.real(), 0.1],
    words: [lite.text(), text],
    json: [lite.text({ mode: 'json' }), json],
    bytes: [lite.blob({ mode: 'buffer' }), bytes],
    jsonBlob: [lite.blob({ mode: 'json' }), json],
    int64: [lite.blob({ mode: 'bigint' }), big],
  }),
}

export const unusual: Record<string, () => Samples> = {
  postgres: () => ({
    serial: [pg.serial(), 4],
    serial53: [pg.bigserial({ mode: 'number' }), 4],
    serial64: [pg.bigserial({ mode: 'bigint' }), 4n],
    real: [pg.real(), 0.1],
    padded: [pg.char({ length: 4 }), 'a'],
    mood: [mood(), 'so so'],
    json: [pg.json(), json],
    jsonb: [pg.jsonb(), json],
    jsonList: [pg.jsonb(), [1, 'a']],
    jsonText: [pg.jsonb(), 'a'],
    jsonFalse: [pg.jsonb(), false],
    time: [pg.time(), '01:30:00'],
    interval: [pg.interval(), '1 day 2 hours'],
    forever: [pg.timestamp({ mode: 'string' }), 'infinity'],
    ancient: [pg.timestamp({ mode: 'string' }), '0044-03-15 12:00:00 BC'],
    inet: [pg.inet(), '192.0.2.1'],
    cidr: [pg.cidr(), '192.0.2.0/24'],
    mac: [pg.macaddr(), '08:00:2b:01:02:03'],
    mac8: [pg.macaddr8(), '08:00:2b:01:02:03:04:05'],
    bits: [pg.bit({ dimensions: 3 }), '101'],
    point: [pg.point(), [1.5, -2]],
    pointXy: [pg.point({ mode: 'xy' }), { x: 1.5, y: -2 }],
    line: [pg.line(), [1, 2, 3]],
    lineAbc: [pg.line({ mode: 'abc' }), { a: 1, b: 2, c: 3 }],
    texts: [pg.text().array(), [text, '', 'NULL', null, 'a b', 'a']],
    none: [pg.text().array(), []],
    matrix: [
      matrix(pg.integer()),
      [
        [1, 2],
        [3, 4],
      ],
    ],
    flags: [pg.boolean().array(), [true, false]],
    int64s: [pg.bigint({ mode: 'bigint' }).array(), [big, 1n]],
    prices: [pg.numeric({ precision: 12, scale: 2 }).array(), ['1.5']],
    moods: [mood().array(), ['sad', 'so so']],
    uuids: [pg.uuid().array(), [uuid]],
    times: [pg.timestamp().array(), [at]],
    zonedTimes: [pg.timestamp({ withTimezone: true }).array(), [at]],
    days: [pg.date({ mode: 'date' }).array(), [noon]],
    jsons: [pg.jsonb().array(), [json, { a: 1 }]],
    points: [pg.point().array(), [[1, 2]]],
    customBytes: [custom(pg, 'bytea'), { raw: bytes }],
    customBigint: [custom(pg, 'bigint'), { raw: '7' }],
    customCodec: [custom(pg, 'bigint', 'bigint'), { raw: '7' }],
    customJson: [custom(pg, 'jsonb'), { raw: json }],
    customJsonText: [custom(pg, 'jsonb'), { raw: '{"a":1}' }],
    customTime: [custom(pg, 'timestamp(3)'), { raw: at.toISOString() }],
    customList: [custom(pg, 'integer[]'), { raw: [1, 2] }],
    customs: [custom(pg, 'text').array(), [{ raw: 'a' }]],
    ...(isDrizzle1 && {
      bytes: [(pg as Untyped).bytea(), bytes],
      int64Text: [pg.bigint({ mode: 'string' as never }), '7'],
    }),
  }),
  mysql: () => ({
    serial: [my.serial(), null],
    double: [my.double(), 0.1],
    float: [my.float(), 0.1],
    real: [my.real(), 0.1],
    padded: [my.char({ length: 4 }), 'a'],
    words: [my.text(), text],
    long: [my.longtext(), text],
    mood: [my.mysqlEnum(['sad', 'so so']), 'so so'],
    json: [my.json(), json],
    jsonText: [my.json(), 'a'],
    jsonNumber: [my.json(), 7],
    time: [my.time(), '01:30:00'],
    year: [my.year(), 2026],
    binary: [my.binary({ length: 3 }), 'abc'],
    customBytes: [custom(my, 'blob'), { raw: bytes }],
    customTime: [custom(my, 'datetime(3)'), { raw: '2026-03-29 01:30:00.12' }],
    ...(isDrizzle1 && {
      bytes: [(my as Untyped).blob(), bytes],
      blobText: [(my as Untyped).blob({ mode: 'string' }), text],
      int64Text: [my.bigint({ mode: 'string' as never }), '7'],
    }),
  }),
  sqlite: () => ({
    price: [lite.numeric(), '12.50'],
    priceNumber: [lite.numeric({ mode: 'number' }), 12.5],
    priceBigint: [lite.numeric({ mode: 'bigint' }), 7n],
    customBytes: [custom(lite, 'blob'), { raw: bytes }],
    customText: [custom(lite, 'text'), { raw: text }],
  }),
}
