// Tests redis-rank with small and large leaderboards and concurrent score updates.

import { Redis } from "ioredis";
import { Leaderboard, LeaderboardMatrix } from "redis-rank";

import { say } from "./transcript.mjs";

const [host, port] = [process.argv[3], Number(process.argv[4])];
const connections = Array.from({ length: 8 }, () => new Redis({ host, port }));
const HIGHEST_SUM = { sortPolicy: "high-to-low", updatePolicy: "aggregate" };
const LOWEST = { sortPolicy: "low-to-high", updatePolicy: "best" };

/** Scores include ties and are multiples of 0.25, so their sums are exact in any order. */
const scores = (players, round) => Array.from({ length: players }, (_, n) => ({ id: `p${n}`, value: ((n * 37 + round * 11) % 101) / 4 }));

async function board(name, players, options) {
  const boards = connections.map((connection) => new Leaderboard(connection, name, options));
  await Promise.all(boards.map((each, round) => each.update(scores(players, round))));
  const [one] = boards;
  say(`${name}: top and bottom`, [await one.top(5), await one.bottom(3)]);
  say(`${name}: found`, [await one.find("p7"), await one.at(4), await one.find("nobody")]);
  say(`${name}: around`, await one.around("p7", 2, true));
  say(`${name}: by score`, await one.listByScore((await one.at(4)).score - 1, (await one.at(4)).score + 1));
  await one.updateOne("p7", 1000.5, "replace");
  await one.remove(["p1", "p2"]);
  say(`${name}: changed`, [await one.find("p7"), await one.count()]);
  say(`${name}: exported`, (await one.exportStream(64).toArray()).flat());
  await one.clear();
  say(`${name}: cleared`, await one.count());
}

async function topTen() {
  const best = new Leaderboard(connections[0], "top ten", { ...HIGHEST_SUM, limitTopN: 10 });
  await best.update(scores(200, 0));
  say("top ten", await best.list(1, 100));
}

/** The library's scripts read several leaderboards, and therefore several shards. */
async function matrix() {
  const options = {
    dimensions: [{ name: "ever" }, { name: "month", cycle: "monthly" }],
    features: [{ name: "points", options: HIGHEST_SUM }, { name: "seconds", options: LOWEST }],
    now: () => new Date(2026, 5, 15),
  };
  const games = connections.map((connection) => new LeaderboardMatrix(connection, "game", options));
  const results = (round) => scores(150, round).map(({ id, value }) => ({ id, values: { points: value, seconds: 60 - value } }));
  await Promise.all(games.map((each, round) => each.update(results(round))));
  const [game] = games;
  say("matrix: counts", await game.count());
  say("matrix: found", await game.find("p7"));
  say("matrix: top", await game.top("month", "points", 3));
  say("matrix: around", await game.around("ever", "seconds", "p7", 1));
}

for (const players of [20, 500]) {
  await board(`points of ${players}`, players, HIGHEST_SUM);
  await board(`laps of ${players}`, players, LOWEST);
}
await topTen();
await matrix();
await Promise.all(connections.map((connection) => connection.quit()));
console.log('{"step":"done"}');
