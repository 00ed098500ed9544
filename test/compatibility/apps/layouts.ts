/** The layouts of the test app's two databases. Each value is either a kind of server, or the name of a SQLite file. */
export const layouts = {
  file: { STOCK: 'shop' },
  files: { STOCK: 'stock', ORDERS: 'orders' },
  postgres: { STOCK: 'postgres' },
  mixed: { STOCK: 'stock', ORDERS: 'postgres' },
  servers: { STOCK: 'postgres', ORDERS: 'mariadb' },
} as const

export type Layout = keyof typeof layouts
export type ServerPlace = 'postgres' | 'mariadb'

export const isServer = (place: string): place is ServerPlace => place === 'postgres' || place === 'mariadb'

/** Returns the environment variables that shop.ts reads for the given layout. */
export async function environmentOf(layout: Layout, dataDir: string, urlOf: (server: ServerPlace) => Promise<string>) {
  const environment: Record<string, string> = { HEADRACE_DATA_DIR: dataDir }
  for (const [name, place] of Object.entries(layouts[layout])) environment[name] = isServer(place) ? await urlOf(place) : place
  return environment
}
