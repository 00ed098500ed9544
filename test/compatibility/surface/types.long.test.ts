/** Tests the type comparison on a small fake package. Each kind of breaking change must be reported, and compatible changes must pass. */
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, describe, expect, test } from 'vitest'
import { declarationsOf } from './declarations.ts'
import { typeBreaks } from './types.ts'

const folder = mkdtempSync(join(tmpdir(), 'headrace-made-up-'))
afterAll(() => rmSync(folder, { recursive: true, force: true }))

function build(files: Readonly<Record<string, string>>, entries = ['index']): void {
  mkdirSync(join(folder, 'dist'), { recursive: true })
  const exports = Object.fromEntries(entries.map((name) => [name === 'index' ? '.' : `./${name}`, { default: `./dist/${name}.js` }]))
  writeFileSync(join(folder, 'package.json'), JSON.stringify({ name: 'shop', type: 'module', exports }))
  for (const [name, text] of Object.entries(files)) writeFileSync(join(folder, `dist/${name}.d.ts`), text)
}

/** Replaces `before` with `after` in the declarations `released`, and returns the breaking changes that are reported. */
function planted(released: string, before: string, after: string, excused: readonly string[] = []): string[] {
  expect(released).toContain(before)
  build({ index: released })
  if (!records.has(released)) records.set(released, declarationsOf(folder))
  build({ index: released.replace(before, after) })
  return typeBreaks(records.get(released) as string, folder, excused)
}
const records = new Map<string, string>()

const shop = `
  interface Retry { tries?: number }
  export interface Options { url: string | RegExp; mode?: 'fast' | 'safe'; retry?: Retry; onSold?: (order: Order, left: number) => void; price?: () => number | null }
  export interface Order { readonly id: string; readonly state: 'open' | 'paid'; readonly lines: Line[]; readonly next?: Order }
  interface Line { sku: string }
  export type Answer = { status: 'sold'; order: Order } | { status: 'refused'; why: string }
  export interface Stock { take(sku: string): Promise<void> }
  export type Unwrapped<T> = T extends { result: infer R } ? { value: R } : never
  export declare class Shop {
    #private;
    private secret;
    constructor(options: Options);
    static is(value: unknown): value is Shop;
    buy(sku: string, count?: number): Promise<Answer>;
    find(id: string): Order;
    find(ids: readonly string[]): Order[];
    keep<Key extends string | number, Value>(key: Key, value: Value): Value;
    unwrap<T>(value: T): Unwrapped<T>;
    tag(...names: string[]): void;
  }
  export declare function stock(): Stock;
  export declare function open(shop: Shop, stock: Stock): void;
  export {}`

describe('a breaking change is reported', () => {
  test.each([
    ['a removed function', 'export declare function open', 'declare function open', 'export open of shop: is missing'],
    ['a removed type', 'export interface Stock', 'interface Stock', 'export Stock of shop: is missing'],
    [
      'a class that is only a type',
      'export declare class Shop',
      'export type { Shop }; declare class Shop',
      'export Shop of shop: is only a type now',
    ],
    ['a removed method', 'tag(...names: string[]): void;', '', 'type Shop.tag: is missing'],
    ['a method that became private', 'tag(...names: string[]): void;', 'private tag;', 'type Shop.tag: is missing'],
    ['a removed static method', 'static is(value: unknown): value is Shop;', '', 'type Shop.is: is missing'],
    ['a private constructor', 'constructor(options: Options)', 'private constructor()', 'type Shop: can no longer be constructed'],
    ['a removed overload', 'find(id: string): Order;', '', 'type Shop.find: lacks the overload (id: string)'],
    ['a removed argument', ', count?: number', '', 'type Shop.buy(count): is missing'],
    ['an argument that became required', 'count?: number', 'count: number', 'type Shop.buy(count): is required now'],
    ['a new required argument', 'stock(): Stock', 'stock(name: string): Stock', 'type stock(name): is required now'],
    ['a narrower argument of a method', 'buy(sku: string', "buy(sku: 'a'", 'type Shop.buy(sku): was string, is "a"'],
    ['a narrower rest parameter', 'names: string[]', "names: 'a'[]", 'type Shop.tag(names)[]: was string, is "a"'],
    [
      'a list that must be writable',
      'ids: readonly string[]',
      'ids: string[]',
      'type Shop.find: lacks the overload (ids: readonly string[])',
    ],
    ['a narrower constraint', 'string | number, Value', 'string, Value', 'type Shop.keep<Key>: no longer takes number'],
    ['a removed option', "mode?: 'fast' | 'safe';", '', 'type Options.mode: is missing'],
    ['a removed option of an unexported type', 'tries?: number', 'times?: number', 'type Retry.tries: is missing'],
    ['an option that became required', 'retry?:', 'retry:', 'type Options.retry: is required now'],
    ['a new required option', 'retry?:', 'token: string; retry?:', 'type Options.token: is new and required'],
    ['a narrower option', 'string | RegExp', 'RegExp', 'type Options.url: no longer takes string'],
    ['a removed choice', "'fast' | 'safe'", "'safe'", 'type Options.mode: no longer has "fast"'],
    ['a callback that receives fewer arguments', ', left: number', '', 'type Options.onSold(left): is missing'],
    ['a callback that receives a wider type', 'left: number', 'left: number | null', 'type Options.onSold(left): can be null'],
    [
      'a callback that receives a wider type through a type parameter',
      '(order: Order, left: number)',
      '<Left extends number | null = number>(order: Order, left: Left)',
      'type Options.onSold(left): can be null',
    ],
    [
      'a callback that must return a value',
      'left: number) => void',
      'left: number) => boolean',
      'type Options.onSold(): no longer takes void',
    ],
    ['a callback with a narrower return type', '() => number | null', '() => number', 'type Options.price(): no longer takes null'],
    ['a result without a field', 'readonly id: string;', '', 'type Order.id: is missing'],
    ['a result whose field may be absent', 'readonly id:', 'readonly id?:', 'type Order.id: may be absent now'],
    ['a wider field deep in a result', 'Line { sku: string', 'Line { sku: string | number', 'type Line.sku: can be number'],
    ['a nullable result', 'Promise<Answer>', 'Promise<Answer | null>', 'type Shop.buy(): can be null'],
    ['a result that became a promise', 'stock(): Stock', 'stock(): Promise<Stock>', 'type stock(): was Stock, is Promise<Stock>'],
    ['a removed state', "'open' | 'paid'", "'open' | 'settled'", 'type Order.state: no longer has "paid"'],
    ['a variant without a field', '; why: string', '', 'type Answer.why: is missing'],
    ['a new variant', 'why: string }', "why: string } | { status: 'late' }", 'type Answer: can be { status: "late"; }'],
    ['another type parameter as the result', 'Value): Value', 'Value): Key', 'type Shop.keep(): was Value, is Key'],
    ['a change in a conditional type', '{ value: R }', '{ item: R }', 'type Unwrapped.value: is missing'],
    ['a new type parameter without a default', 'Unwrapped<T> =', 'Unwrapped<T, U> =', 'type Unwrapped: needs 2 type arguments now'],
    ['a type guard that no longer narrows', 'value is Shop', 'boolean', 'type Shop.is(): no longer narrows its argument'],
  ])('for %s', (_, before, after, named) => {
    expect(planted(shop, before, after)).toEqual([named])
  })

  test('for a removed entry point', () => {
    build({ index: 'export {}', lock: 'export declare const lock: number' }, ['index', 'lock'])
    const record = declarationsOf(folder)
    build({})
    expect(typeBreaks(record, folder)).toEqual(['entry shop/lock: is missing'])
  })

  test('for the correct type when two types have the same name', () => {
    const part = (name: string, field: string): string =>
      `interface Options { ${field}?: number }; export declare function ${name}(options: Options): void; export {}`
    build({
      index: "export { lock } from './lock.js'; export { cache } from './cache.js'",
      lock: part('lock', 'ttlMs'),
      cache: part('cache', 'size'),
    })
    const record = declarationsOf(folder)
    build({ cache: part('cache', 'ttlMs') })
    expect(typeBreaks(record, folder)).toEqual([expect.stringMatching(/^type Options(\$2)?\.size: is missing$/)])
  })

  test('only once for all changes nested in a member, if an exception covers that member', () => {
    const whole = 'type Order.lines: has changed within'
    expect(planted(shop, 'Line { sku: string', 'Line { name: string', [whole])).toEqual([whole])
  })
})

describe('no breaking change is reported for', () => {
  test.each([
    ['the same package', 'export {}', 'export {}'],
    ['a new export', 'export {}', 'export declare const version: string; export {}'],
    ['other private members', 'private secret;', 'private hidden;'],
    [
      'a union in another order',
      "{ status: 'sold'; order: Order } | { status: 'refused'; why: string }",
      "{ why: string; status: 'refused' } | { status: 'sold'; order: Order }",
    ],
    ['overloads in another order', 'find(id: string): Order;', 'find(at: number): null; find(id: string): Order;'],
    ['a renamed internal type', 'retry?: Retry', 'retry?: { tries?: number }'],
    [
      'renamed parameters',
      'keep<Key extends string | number, Value>(key: Key, value: Value): Value',
      'keep<K extends number | string, V>(k: K, v: V): V',
    ],
    ['a new option', 'retry?:', 'token?: string; retry?:'],
    ['an option that became optional', 'url:', 'url?:'],
    ['a new choice', "'fast' | 'safe'", "'safe' | 'cheap' | 'fast'"],
    ['a new state', "'open' | 'paid'", "'open' | 'paid' | 'sent'"],
    ['a new optional argument', 'count?: number', 'count?: number, note?: string'],
    ['a wider argument', 'buy(sku: string', 'buy(sku: string | number'],
    ['an argument that became generic', 'buy(sku: string', 'buy<Sku extends string>(sku: Sku'],
    ['a new field of a result', 'readonly id: string;', 'readonly id: string; readonly at: Date;'],
    ['a result that is always present', 'next?: Order', 'next: Order'],
    ['a result instead of void', 'Promise<void>', 'Promise<number>'],
    ['a callback that receives more arguments', 'left: number', 'left: number, at: Date'],
    ['a new method of an object that the package both returns and accepts', 'Stock {', 'Stock { put(sku: string): void;'],
    ['a new method of a class that is passed on', 'private secret;', 'close(): void;'],
  ])('%s', (_, before, after) => {
    expect(planted(shop, before, after)).toEqual([])
  })
})

test('recorded types that refer to an unknown name are rejected, because that name would match any type', () => {
  build({ index: 'export {}' })
  expect(() => typeBreaks("declare module 'released' { const lock: Gone }", folder)).toThrow("Cannot find name 'Gone'")
})

test('recorded types include namespace imports, and types that an entry point re-exports from another package', () => {
  mkdirSync(join(folder, 'node_modules/logger'), { recursive: true })
  writeFileSync(join(folder, 'node_modules/logger/package.json'), JSON.stringify({ name: 'logger', types: 'index.d.ts' }))
  writeFileSync(join(folder, 'node_modules/logger/index.d.ts'), 'export interface Logger { info(line: string): void }')
  const index = `
    import type * as models from './models.js'
    export interface Forecast extends models.Rate { peak: models.Rate }`
  build({ index: `${index}\nexport type { Logger } from 'logger'`, models: 'export interface Rate { perSecond: number }' })
  const record = declarationsOf(folder)
  expect(typeBreaks(record, folder)).toEqual([])
  build({ index, models: 'export interface Rate { perMinute: number }' })
  expect(typeBreaks(record, folder)).toEqual(['export Logger of shop: is missing', 'type Rate.perSecond: is missing'])
})
