# The commands that everyday.rs records, one on each line. They run in this order on a new swarm of one node.
# A line that begins with `until` is repeated until it succeeds, and is not recorded.
# A line that ends in `# counts` prints numbers that differ from run to run, so those and the alignment are left out.
skep version # counts
skep service ls --nonsense
skep status --socket missing.sock
until skep node ls | grep ready
skep status # counts
skep node ls
skep node ls -q
skep node update --label-add zone=a m
skep node inspect absent
skep members # counts
skep token show --role worker
skep token create --role worker --ttl 1h
skep token ls
skep user add ci --role viewer
skep user ls # counts
skep user ls -q
skep user update ci --role deployer --stack shop
skep user rm ci
skep context ls
skep context use local
skep unlock-key show

printf 'one\n\ttwo \033[2J\n' | skep config create site -
skep config ls # counts
skep config ls -q
skep config ls --filter kind=x
skep config inspect site # counts
echo bye | skep config update site -
echo ' ' | skep secret create --label city=東京 key -
skep secret ls --format 'table {{.Labels}}\t{{.Name}}'
skep secret inspect key # counts
skep secret rm key absent other

skep map put flags 東京 🚀 # counts
skep map put flags text "$(printf 'a\033[2J\rb\302\233\342\200\256\tc\nforged')" # counts
skep map get flags text
skep map get flags absent
skep map ls flags # counts
skep map ls flags --format 'table {{.Key}}\t{{.Value}}'
skep map rm flags text
skep service ps "$(printf 'a\033[2J\rb\302\233\342\200\256\tc\nforged')"

skep network create -d overlay --subnet 10.9.0.0/24 back
skep network ls --filter name=back
skep network rm back
skep service create -q --name api --update-monitor 1ms host sh -c 'printf "out \033[2J\n"; exec sleep 1000'
skep service ls
skep service ls -q
skep service ls --format '{{.Name}} {{.Replicas}}'
skep service ps api # counts
skep service ps -q api
skep service wait -q api
until skep service logs api | grep out
skep service logs api
skep service logs --raw api
skep service inspect api # counts
until skep service why api | grep creates
skep service why api # counts
skep service update -q --env-add A=b api
skep service scale -q api=2
skep service restart -q api
skep service rm api
until test -z "$(skep service ls -q)"

skep stack config -c compose.yaml
skep env set A=b B='c d'
skep env ls
skep env rm A
skep up -q
skep ps # counts
skep stack ls
skep stack services shop
skep stack history shop
skep stop -q web
skep start -q web
skep stack protect shop
echo no | skep stack rm shop
skep down -q --yes
echo yes | skep stack rm shop

skep volume ls
skep image ls
skep image prune
skep route ls
skep cert ls
skep https status
skep https disable
skep backup ls
skep backup disable
skep backup save --unencrypted swarm.backup # counts
skep alert silence --stack absent 1h
skep raft snapshot # counts
skep shutdown
