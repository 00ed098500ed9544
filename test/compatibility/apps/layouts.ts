/** Where the two databases of the shop are: in a SQLite file of this name, or on a server. */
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

/** The variables for shop.ts. */
export async function environmentOf(layout: Layout, dataDir: string, urlOf: (server: ServerPlace) => Promise<string>) {
  const environment: Record<string, string> = { HEADRACE_DATA_DIR: dataDir }
  for (const [name, place] of Object.entries(layouts[layout])) environment[name] = isServer(place) ? await urlOf(place) : place
  return environment
}
