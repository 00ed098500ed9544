/**
 * Loads the codecs with which Drizzle 1.0 converts the values of an engine's driver. Drizzle 0.x lacks these modules, so a
 * static import would fail, and a client is created synchronously. Bundlers recognise each `require`, and accept a missing
 * module inside `try`.
 */
exports.requireDrizzleCodecs = (engine) => {
  try {
    if (engine === 'postgres') return require('drizzle-orm/node-postgres/codecs').nodePgCodecs
    if (engine === 'mysql') return require('drizzle-orm/mysql2/codecs').mysql2Codecs
    return require('drizzle-orm/better-sqlite3/codecs').betterSQLite3Codecs
  } catch (cause) {
    throw new Error(`The codecs of Drizzle 1.0 could not be loaded: ${cause.message}`, { cause })
  }
}
