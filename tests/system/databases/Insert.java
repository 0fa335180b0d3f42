import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.Scanner;

/** Inserts each number of its input in a new session, and prints the server or the error. */
class Insert {
    public static void main(String[] arguments) {
        var numbers = new Scanner(System.in);
        var password = System.getenv("PGPASSWORD");
        while (numbers.hasNextLong()) {
            long number = numbers.nextLong();
            try (var session = DriverManager.getConnection(arguments[0], "admin", password)) {
                var insert = session.prepareStatement(
                    "insert into numbers values (?) returning host(inet_server_addr())");
                insert.setLong(1, number);
                var row = insert.executeQuery();
                row.next();
                System.out.println(row.getString(1));
            } catch (SQLException error) {
                System.out.println(error);
            }
        }
    }
}
