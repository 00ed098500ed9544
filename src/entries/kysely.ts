/** `headrace/kysely`: Kysely inside commands and queries. Needs the package `kysely`. */
export { type KyselyOptions, kyselyFor } from '../app/orm/kysely.ts'
